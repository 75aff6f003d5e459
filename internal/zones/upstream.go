package zones

import (
	"bytes"
	"context"
	"os"
	"time"

	"kuorum/internal/host"
)

// lookForNameservers is how often. CoreDNS looks at its own file every 10 s.
const lookForNameservers = 5 * time.Second

// followNameservers tells CoreDNS when its machine asks other name servers, as after it has come to another network:
// by itself it reads their names once only. A CoreDNS that reads its files again forgets all Services, so one
// that serves is left as it is until the API can tell it of them.
func (k *Keeper) followNameservers(ctx context.Context) {
	file := k.OwnCorefile()
	steady := bytes.Equal(file.Data, k.lastCorefile) // who writes resolv.conf may be half done
	k.lastCorefile = file.Data
	if have, err := os.ReadFile(file.Path); !steady || err == nil && bytes.Equal(have, file.Data) {
		return
	}
	if time.Since(k.written) < k.pause || time.Since(k.unwritten) < again || k.wouldForget(ctx) {
		return
	}
	// With a zone that it refuses by now, such as one that names a server of the former network, it would stay as it is for good.
	if err := k.dropRefused(ctx); err != nil {
		k.report(err)
	}
	if k.wouldForget(ctx) { // trials take their time
		return
	}
	k.Log.Info("other name servers for CoreDNS")
	if err := host.WriteFile(file.Path, file.Data, file.Mode); err != nil {
		k.Log.Warn("cannot tell CoreDNS, will try again", "error", err)
		k.unwritten = time.Now()
		return
	}
	k.written = time.Now()
}

func (k *Keeper) wouldForget(ctx context.Context) bool {
	return k.APIReached(ctx) != nil && k.Ready(ctx) == nil
}
