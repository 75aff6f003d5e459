package keyring

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"kuorum/internal/host"
	"kuorum/internal/pki"
)

// pendingFile has the files of a Write that was interrupted.
const pendingFile = "pending.json"

// pending is one file on its way.
type pending struct {
	Path string      `json:"path"`
	Data []byte      `json:"data"`
	Mode fs.FileMode `json:"mode"`
}

// staged ends the name of a file that waits beside the one it is to replace.
const staged = ".staged"

// disk is the two steps of which a Write is made. Each is durable when it returns; only put needs room.
type disk struct {
	put    func(path string, data []byte, mode fs.FileMode) error
	rename func(from, to string) error
}

func realDisk() disk { return disk{put: host.EnsureFile, rename: host.RenameFile} }

// Write replaces files below dir as one: a certificate and its key, or an
// authority and all that it has signed. They are written down together first; a
// machine that loses its power after that has them once Finish has run. Until
// Write returns a reader may see some new and some old. A full disk leaves all of them old.
// It fails while an earlier one is not finished.
func Write(dir string, files []pki.File) error { return write(dir, files, realDisk()) }

func write(dir string, files []pki.File, d disk) error {
	if len(files) == 0 {
		return nil
	}
	if _, err := os.Stat(filepath.Join(dir, pendingFile)); err == nil {
		return fmt.Errorf("cannot write the node's certificates: those in %s are not in their places yet; the agent tries that again every 20 s, see that the disk has room", filepath.Join(dir, pendingFile))
	}
	var all []pending
	for _, f := range files {
		all = append(all, pending{Path: f.Path, Data: f.Data, Mode: f.Mode})
	}
	data, err := json.Marshal(all)
	if err != nil {
		return fmt.Errorf("cannot write the node's certificates: %w", err)
	}
	if err := d.put(filepath.Join(dir, pendingFile), data, 0o600); err != nil {
		return err
	}
	_, err = finish(dir, d)
	return err
}

// Finish completes a Write or a removal that was interrupted. Call it before the
// files are read, when nobody writes. It returns the paths of the files that Write
// was to replace: programs that run may have any of them as they were before, and must
// read them again.
func Finish(dir string) ([]string, error) {
	_ = os.RemoveAll(filepath.Join(dir, forgottenDir)) // it is in nobody's way, and the next call tries again
	return finish(dir, realDisk())
}

// finish returns the paths of all files that were pending, once they are written.
func finish(dir string, d disk) ([]string, error) {
	path := filepath.Join(dir, pendingFile)
	host.RemoveTemporary(path) // it has keys, which would outlive their rotation
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot complete the node's certificates: %w", err)
	}
	var all []pending
	if err := json.Unmarshal(data, &all); err != nil {
		return nil, fmt.Errorf("cannot read %s: %w", path, err)
	}
	var paths []string
	for _, f := range all {
		if !filepath.IsLocal(f.Path) {
			return nil, fmt.Errorf("cannot read %s: %q is no path below %s", path, f.Path, dir)
		}
		paths = append(paths, f.Path)
	}
	if err := d.replace(dir, all); err != nil {
		return nil, err
	}
	if err := host.RemoveFile(path); err != nil { // for good, or these keys would be put back over later ones
		return paths, fmt.Errorf("cannot complete the node's certificates: %w", err)
	}
	return paths, nil
}

// replace renames no file before all have found room: with a key that is not its certificate's no agent would start,
// and so no kubelet, which makes room. To go on after the first rename takes none.
func (d disk) replace(dir string, all []pending) error {
	var outdated []string
	for _, f := range all {
		path := filepath.Join(dir, f.Path)
		host.RemoveTemporary(path + staged)
		if host.FileIs(path, f.Data, f.Mode) {
			continue
		}
		if err := d.put(path+staged, f.Data, f.Mode); err != nil {
			return err
		}
		outdated = append(outdated, path)
	}
	for _, path := range outdated {
		if err := d.rename(path+staged, path); err != nil {
			return err
		}
	}
	return nil
}
