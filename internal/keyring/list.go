package keyring

import (
	"crypto/sha256"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"kuorum/internal/cluster"
	"kuorum/internal/pki"
)

// Certificates lists those below dir, inside kubeconfigs too, by path, an
// authority's file with all that it holds in its order. What cannot be read is
// left out: the component that uses it tells.
func Certificates(dir string) []cluster.CertificateStatus { return new(Lister).Certificates(dir) }

// Lister is for those who list often. The zero value is ready, and may be used by several goroutines.
type Lister struct {
	last atomic.Pointer[parsed] // never changed once it is stored
}

// parsed is what files hold; nothing for one that makes no sense.
type parsed map[version][]pki.Certificate

// version is a file with certain bytes. They are not kept, since some are keys, and its time and size would not do:
// a certificate is as long as the one that it replaces, and clocks are set back.
type version struct {
	name string
	sum  [sha256.Size]byte
}

// Certificates is the function of that name. It reads every file anew, and parses those that have changed since the last call.
func (l *Lister) Certificates(dir string) []cluster.CertificateStatus {
	var before parsed
	if last := l.last.Load(); last != nil {
		before = *last
	}
	now := parsed{}
	var list []cluster.CertificateStatus
	_ = walk(dir, []string{".crt", ".pem", ".conf"}, func(name string, data []byte) { // what can be read is
		v := version{name, sha256.Sum256(data)}
		found, known := before[v]
		if !known {
			found = parse(name, data)
		}
		now[v] = found
		for _, c := range found {
			list = append(list, cluster.CertificateStatus{
				File: name, From: c.From.UTC(), Until: c.Until.UTC(), Renew: c.Renew.UTC(), By: c.By, Key: c.Key,
			})
		}
	})
	l.last.Store(&now)
	slices.SortStableFunc(list, func(a, b cluster.CertificateStatus) int { return strings.Compare(a.File, b.File) })
	return list
}

func parse(name string, data []byte) []pki.Certificate {
	read := pki.Certificates
	if filepath.Ext(name) == ".conf" {
		read = pki.KubeconfigCertificates
	}
	found, _ := read(data) // none with an error
	return found
}
