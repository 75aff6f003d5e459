package zones

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/host"
)

// lookForNameservers is how often. CoreDNS looks at its own file every 10 s.
const lookForNameservers = 5 * time.Second

// Upstream tells CoreDNS when its machine asks other name servers, as after it has come to another network:
// by itself it reads their names once only.
type Upstream struct {
	Corefile func() component.File       // as it should be now
	Ready    func(context.Context) error // whether the machine's CoreDNS serves
	API      func(context.Context) error // whether this machine reaches an API server
	Log      *slog.Logger
}

// Run keeps the Corefile until ctx ends. A CoreDNS that reads it again forgets all Services, so one
// that serves is left as it is until the API can tell it of them.
func (u Upstream) Run(ctx context.Context) {
	tick := time.NewTicker(lookForNameservers)
	defer tick.Stop()
	for last := u.Corefile().Data; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		file := u.Corefile()
		same := bytes.Equal(file.Data, last) // who writes resolv.conf may be half done
		last = file.Data
		if have, err := os.ReadFile(file.Path); !same || err == nil && bytes.Equal(have, file.Data) {
			continue
		}
		if u.API(ctx) != nil && u.Ready(ctx) == nil {
			continue
		}
		u.Log.Info("other name servers for CoreDNS")
		if err := host.WriteFile(file.Path, file.Data, file.Mode); err != nil {
			u.Log.Warn("cannot tell CoreDNS, will try again", "error", err)
		}
	}
}
