package labpki

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/keyring"
	"kuorum/internal/pki"
)

// toAsk is how long a node that starts may need until a server has renewed its certificates.
const toAsk = 5 * time.Minute

// LetNodeIn gives a node that is no server new certificates, if one of those below dir does not count now, or not for as long
// as it takes to ask a server. It tells whether it has. set and spec are a server's: who is not in spec gets nothing.
//
// The machine must be off. It is refused if dir has anything but files and directories: its links would be the host's.
func LetNodeIn(dir, name string, set pki.Set, spec *cluster.Spec, now time.Time) (bool, error) {
	node, ok := spec.Node(name)
	if !ok || node.Role == cluster.RoleServer {
		return false, nil
	}
	if err := filepath.WalkDir(dir, plain); err != nil {
		return false, err
	}
	fails := func(c cluster.CertificateStatus) bool { return now.Before(c.From) || now.Add(toAsk).After(c.Until) }
	if !slices.ContainsFunc(keyring.Certificates(dir), fails) {
		return false, nil
	}
	set.LeafLife = time.Duration(spec.Spec.Certificates.Life)
	files, err := set.NodeFiles(spec, node, now)
	if err != nil {
		return false, err
	}
	if _, err := keyring.Finish(dir); err != nil {
		return false, err
	}
	err = keyring.Write(dir, files)
	return err == nil, err
}

func plain(path string, entry fs.DirEntry, err error) error {
	if err == nil && !entry.IsDir() && !entry.Type().IsRegular() {
		return fmt.Errorf("%s is no regular file", path)
	}
	return err
}
