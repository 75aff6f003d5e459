package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
)

// userFile is one that a command writes where its user wants it.
type userFile struct {
	path string
	data []byte
	mode fs.FileMode
}

// fewFiles are named one by one as they are written.
const fewFiles = 5

// writeFiles writes those that are not as they should be. Where one is there with other
// content nothing is written, unless force is set.
func (a *app) writeFiles(files []userFile, force bool) error { //nolint:revive // the user's own flag
	stale := map[string]bool{}
	for _, f := range files {
		if info, err := os.Stat(f.path); err == nil && !info.Mode().IsRegular() { // as root a file would take the place of /dev/null
			return usage("%s is no regular file: name another place", f.path)
		}
		have, err := os.ReadFile(f.path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot compare with what is there: %w", err)
		}
		stale[f.path] = err != nil || !bytes.Equal(have, f.data)
		if err == nil && stale[f.path] && !force {
			return &cluster.Problem{What: f.path + " is there, with other content", Do: "--force, or another place", Exit: cluster.ExitRefused}
		}
	}
	written := 0
	for _, f := range files {
		said := "as it should be"
		if stale[f.path] {
			if err := host.WriteFile(host.WithoutLinks(f.path), f.data, f.mode); err != nil {
				return err
			}
			said = "written"
			written++
		}
		if len(files) <= fewFiles {
			a.talk("%s is %s\n", f.path, said)
		}
	}
	if len(files) > fewFiles {
		a.talk("%s written, %d were as they should be\n", cluster.Count(written, "file"), len(files)-written)
	}
	return nil
}
