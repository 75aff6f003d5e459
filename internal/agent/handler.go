package agent

import (
	"encoding/json"
	"net/http"

	"kuorum/internal/cluster"
)

// MaxRequest is how many bytes of a request are read.
const MaxRequest = 1 << 20

// Handle is the other end of Client.Call: it reads the caller's JSON, if that posts any, does what is asked, and answers in JSON.
func Handle[In, Out any](do func(*http.Request, In) (Out, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var in In
		if r.Method == http.MethodPost {
			if err := ReadJSON(w, r, &in); err != nil {
				WriteRefusal(w, &cluster.Problem{What: "the request is malformed", Err: err, Exit: cluster.ExitUsage})
				return
			}
		}
		out, err := do(r, in)
		if err != nil {
			WriteRefusal(w, err)
			return
		}
		WriteJSON(w, out)
	}
}

// ReadJSON fails for a body of more than MaxRequest bytes.
func ReadJSON(w http.ResponseWriter, r *http.Request, into any) error {
	return json.NewDecoder(http.MaxBytesReader(w, r.Body, MaxRequest)).Decode(into)
}

// WriteJSON answers with a value.
func WriteJSON(w http.ResponseWriter, value any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(value) // the caller has gone: nobody to tell
}

// WriteRefusal answers with an error, which Client.Call returns as a *cluster.Problem.
func WriteRefusal(w http.ResponseWriter, err error) {
	refusal, code := Refuse(err)
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(refusal) // the caller has gone: nobody to tell
}
