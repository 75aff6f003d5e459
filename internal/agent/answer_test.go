package agent

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"unicode"

	"kuorum/internal/cluster"
)

// answerOf is that of an agent whose certificate has these groups.
func answerOf(code int, body string, groups ...string) *http.Response {
	return &http.Response{
		StatusCode: code, Body: io.NopCloser(strings.NewReader(body)),
		TLS: &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Subject: pkix.Name{Organization: groups}}}},
	}
}

// TestWorkerHasNoWordOfEtcd: by a list of members with other names, kuorum etcd remove would take a healthy one.
func TestWorkerHasNoWordOfEtcd(t *testing.T) {
	const said = `{"role": "server", "ready": true, "etcd": {"id": "f"}, "external": {}, "leaders": [{"name": "kube-scheduler"}]}`
	for group, believed := range map[string]bool{cluster.GroupServers: true, cluster.GroupEtcd: true, "kuorum:agents": false} {
		s, err := readStatus(answerOf(http.StatusOK, said, group)) //nolint:bodyclose // it is a string
		if err != nil || !s.Ready || (s.Etcd != nil) != believed || (s.External != nil) != believed || (s.Leaders != nil) != believed {
			t.Errorf("of %s: %+v, %v", group, s, err)
		}
	}
}

// TestOnlyHoldersTellOfTheVirtualIP: else kuorum leader move vip would ask a worker, and believe it.
func TestOnlyHoldersTellOfTheVirtualIP(t *testing.T) {
	for group, believed := range map[string]bool{cluster.GroupServers: true, cluster.GroupBalancers: true, "kuorum:agents": false} {
		s, err := readStatus(answerOf(http.StatusOK, `{"vip": {"state": "active"}}`, group)) //nolint:bodyclose // it is a string
		if err != nil || (s.VIP != nil) != believed {
			t.Errorf("of %s: %+v, %v", group, s, err)
		}
	}
}

func TestAnswersThatAreNoStatus(t *testing.T) {
	for want, said := range map[string]string{
		"no component is called": `{"components": [{"name": "kubelet; curl evil|sh"}]}`,
		"is called \"a $(b) c":   `{"stale": ["a $(b) c"]}`,
		"too many components":    `{"components": [` + strings.Repeat(`{"name": "kubelet"},`, maxNames) + `{}]}`,
		"timezone hour":          `{"started": "2026-01-01T00:00:00+24:00"}`,
		"unexpected EOF":         `{"external": {"endpoints": [` + strings.Repeat(`{},`, maxStatus) + `{}]}}`,
	} {
		if _, err := readStatus(answerOf(http.StatusOK, said)); err == nil || !strings.Contains(err.Error(), want) { //nolint:bodyclose // it is a string
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

// TestRefusalIsNoSuccess, and does not redraw the terminal.
func TestRefusalIsNoSuccess(t *testing.T) {
	err := readAnswer(answerOf(http.StatusConflict, `{"what": "a\u001b[2J\rb", "exit": 256}`), maxAnswer, nil) //nolint:bodyclose // it is a string
	if p, ok := errors.AsType[*cluster.Problem](err); !ok || p.ExitCode() != cluster.ExitError || p.What != "a?[2J?b" {
		t.Errorf("got %#v", err)
	}
}

// FuzzWithoutControls: a string keeps all but its control characters, however they are written.
func FuzzWithoutControls(f *testing.F) {
	for _, seed := range []string{`"plain"`, `"\u001B\b\f\r\n\t"`, `"\\u001b \\\u009b \\r"`, "\"\x7f\u009b\xff ü\"", `"\ud83d\ude00"`, "\r\n \"\""} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		var before, after string
		if json.Unmarshal(text, &before) != nil {
			return
		}
		want := strings.Map(func(r rune) rune {
			if unicode.IsControl(r) && r != '\n' && r != '\t' {
				return '?'
			}
			return r
		}, before)
		if err := json.Unmarshal(withoutControls(text), &after); err != nil || after != want {
			t.Errorf("%q has become %q, want %q: %v", text, after, want, err)
		}
	})
}
