package yamljson

import (
	"encoding/json"
	"math"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"
	kubernetes "k8s.io/apimachinery/pkg/util/yaml"
)

type sample struct {
	Words  []string `json:"words"`
	Secret []byte   `json:"secret,omitempty"`
	ID     uint64   `json:"id"`
	Share  float64  `json:"share"`
	Inner  *sample  `json:"inner,omitempty"`
}

func TestMarshalLooksLikeKubectl(t *testing.T) {
	const want = `id: 18446744073709551615
inner:
  id: 1000000
  share: 0
  words: null
secret: AAE=
share: 0.5
words:
- "no"
- "1"
- plain
`
	got, err := Marshal(sample{[]string{"no", "1", "plain"}, []byte{0, 1}, math.MaxUint64, 0.5, &sample{ID: 1e6}})
	if diff := cmp.Diff(want, string(got)); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	if got, err := Marshal(json.RawMessage(`{"b": [], "a": {}}`)); string(got) != "a: {}\nb: []\n" {
		t.Errorf("of JSON it makes %q: %v", got, err)
	}
}

func TestUnmarshalRefuses(t *testing.T) {
	for text, want := range map[string]string{
		"id: [":        "line 1",
		"id: 1\nid: 2": "already defined",
		"id: many":     "cannot unmarshal string",
		"id: .inf":     "JSON cannot say",
		"ids: 1":       `unknown field "ids"`,
	} {
		if err := UnmarshalStrict([]byte(text), new(sample)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
	if err := Unmarshal([]byte("ids: 1"), new(sample)); err != nil {
		t.Errorf("who is not strict says %v", err)
	}
}

// FuzzMarshal: Kubernetes, whose YAML is an older one, reads what was meant, and so do we.
func FuzzMarshal(f *testing.F) {
	for _, word := range []string{"", "y", "Off", "~", "null", "0o7", "010", "1_000", "1e3", "1:30", "fd00::1", "2026-01-01", "a: b", "- a", "# a", "a\nb\n", " a\nb", "\na", "\ta\nb", "<<", "<a&b>", "\x7f"} {
		f.Add(word, uint64(len(word)))
	}
	f.Fuzz(func(t *testing.T, word string, id uint64) {
		if !utf8.ValidString(word) {
			return // JSON has no such strings
		}
		want := sample{Words: []string{word}, ID: id, Inner: &sample{Words: []string{word}}}
		text, err := Marshal(want)
		if err != nil {
			t.Fatal(err)
		}
		for who, read := range map[string]func([]byte, any) error{"Kubernetes": kubernetes.UnmarshalStrict, "kuorum": UnmarshalStrict} {
			var got sample
			if err := read(text, &got); err != nil || !cmp.Equal(want, got) {
				t.Errorf("%s reads %+v in\n%s%v", who, got, text, err)
			}
		}
	})
}
