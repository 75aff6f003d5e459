package keyring

import (
	"os"
	"path/filepath"
	"testing"

	"kuorum/internal/pki"
)

// TestWriteKeepsAnUnfinishedOne: were its list replaced, a new key would stay beside its old certificate.
func TestWriteKeepsAnUnfinishedOne(t *testing.T) {
	dir := t.TempDir()
	file := func(path string) pki.File { return pki.File{Path: path, Data: []byte(path), Mode: 0o600} }
	if write(dir, []pki.File{file("a.key"), file("a.crt")}, cutAfter(2)) == nil {
		t.Fatal("it was not interrupted")
	}
	if Write(dir, []pki.File{file("sa.pub")}) == nil {
		t.Error("another is written before it is finished")
	}
	_, err := Finish(dir)
	must(t, err)
	_, err = os.Stat(filepath.Join(dir, "a.crt"))
	must(t, err)
	must(t, Write(dir, []pki.File{file("sa.pub")}))
}
