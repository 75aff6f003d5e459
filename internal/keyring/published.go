package keyring

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"kuorum/internal/pki"
)

// PublishedPath is the ConfigMap from which aggregated API servers and the scheduler learn whose clients to trust.
// API servers add their authorities to it, and take none out before it has ended.
const PublishedPath = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication"

// Published is the ConfigMap at PublishedPath.
type Published struct {
	Data map[string]string `json:"data"`
}

// Forget returns a merge patch that takes out of p the authorities which the server of dir does not trust; none if there are none.
// During a rotation other API servers put back at once what only they trust; no certificate in use is signed by those.
func (p Published) Forget(dir string) (patch string, err error) {
	kept := map[string]string{}
	for key, file := range map[string]string{"client-ca-file": "ca.crt", "requestheader-client-ca-file": "front-proxy-ca.crt"} {
		bundle, err := os.ReadFile(filepath.Join(dir, "pki", file))
		if err != nil {
			return "", fmt.Errorf("cannot read whom this server trusts: %w", err)
		}
		trusted, err := pki.Authorities(bundle)
		if err != nil {
			return "", fmt.Errorf("cannot read %s: %w", file, err)
		}
		published, err := pki.Authorities([]byte(p.Data[key]))
		if p.Data[key] != "" && (err != nil || slices.ContainsFunc(published, func(k string) bool { return !slices.Contains(trusted, k) })) {
			kept[key] = string(bundle)
		}
	}
	if len(kept) == 0 {
		return "", nil
	}
	text, err := json.Marshal(Published{kept})
	return string(text), err
}
