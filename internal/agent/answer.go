package agent

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"kuorum/internal/cluster"
)

// Somebody may have broken into the node that answers, a worker most likely. What it says is
// shown to people, and agents and commands decide by it: it is bounded and cleaned here, once.
const (
	maxAnswer = 4 << 20 // bytes
	maxStatus = 256 << 10
	maxNames  = 64 // of components and leases in a status; a server has a dozen
)

// readAnswer reads one value of up to limit bytes into out, unless that is nil. It does not wait for the
// end of the body: some agents answer before they act.
func readAnswer(resp *http.Response, limit int64, out any) error {
	done := resp.StatusCode == http.StatusOK
	if done && out == nil {
		return nil
	}
	var text json.RawMessage
	err := json.NewDecoder(io.LimitReader(resp.Body, limit)).Decode(&text)
	if done && err != nil {
		return err
	}
	if done {
		return json.Unmarshal(withoutControls(text), out)
	}
	var refused Refusal
	if json.Unmarshal(withoutControls(text), &refused) != nil || refused.What == "" {
		return statusError(resp.StatusCode)
	}
	return refused.problem()
}

// statusError is an answer that is neither a success nor a Refusal, by its status code.
type statusError int

// ErrDeclined is of a request that no agent has looked at, or will: the node stops, or its next agent is late. It is
// no Refusal, so that callers treat it as they do silence.
const ErrDeclined = statusError(http.StatusServiceUnavailable)

func (e statusError) Error() string {
	return fmt.Sprintf("it answers %d %s", int(e), http.StatusText(int(e)))
}

// withoutControls is valid JSON with a question mark for each character that a terminal would obey, but for \n and \t.
func withoutControls(text []byte) []byte {
	clean := make([]byte, 0, len(text))
	for len(text) > 0 {
		r, size := utf8.DecodeRune(text)
		control := r >= unicode.MaxASCII && unicode.IsControl(r) // those below are escaped, or stand between values
		if r == '\\' {
			size, control = 2, bytes.ContainsAny(text[1:2], "bfr")
		}
		if bytes.HasPrefix(text, []byte(`\u`)) {
			code, _ := strconv.ParseInt(string(text[2:6]), 16, 32) // four digits: it is valid
			size, control = 6, unicode.IsControl(rune(code)) && code != '\n' && code != '\t'
		}
		if control {
			clean = append(clean, '?')
		} else {
			clean = append(clean, text[:size]...)
		}
		text = text[size:]
	}
	return clean
}

// readStatus leaves out what the node cannot know. Its certificate tells that, not the cluster.yaml of who asks, which may be behind.
func readStatus(resp *http.Response) (*cluster.NodeStatus, error) {
	var status cluster.NodeStatus
	if err := readAnswer(resp, maxStatus, &status); err != nil {
		return nil, err
	}
	groups := resp.TLS.PeerCertificates[0].Subject.Organization
	if !cluster.GroupsMayVote(groups) {
		status.Etcd, status.External, status.Leaders = nil, nil, nil
	}
	if !slices.Contains(groups, cluster.GroupServers) && !slices.Contains(groups, cluster.GroupBalancers) {
		status.VIP = nil
	}
	if err := checkStatus(&status); err != nil {
		return nil, fmt.Errorf("its agent's answer is no status: %w", err)
	}
	return &status, nil
}

// checkStatus refuses what could not be passed on, or would become part of a command that people paste.
func checkStatus(status *cluster.NodeStatus) error {
	names := append([]string{}, status.Stale...)
	for _, c := range status.Components {
		names = append(names, c.Name)
	}
	for _, l := range status.Leaders {
		names = append(names, l.Name)
	}
	if len(names) > maxNames {
		return errors.New("it has too many components")
	}
	for _, name := range names {
		if strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-") != "" {
			return fmt.Errorf("no component is called %.40q", name)
		}
	}
	_, err := json.Marshal(status) // Go reads times that it does not write
	return err
}
