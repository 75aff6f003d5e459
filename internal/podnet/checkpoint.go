package podnet

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"

	"kuorum/internal/host"
	"kuorum/internal/netpolicy"
)

// maxCheckpoint is in bytes. Who may write policies must not fill a file system that each new pod needs.
const maxCheckpoint = 8 << 20

// checkpoint is a file with what the rules in the kernel were made of, from which the next Keeper can make them again without
// the API. That of one that was killed may be a look behind, so it is used only where nothing is left. What fails is logged.
type checkpoint struct {
	path      string
	log       *slog.Logger
	inherited *netpolicy.World // nil: there was none, or this Keeper has loaded its own
	unsaved   *netpolicy.World
	failing   bool // the last save
}

func (c *checkpoint) inherit() {
	var w netpolicy.World
	data, err := os.ReadFile(c.path)
	if err == nil {
		err = json.Unmarshal(data, &w)
	}
	if err != nil {
		c.warn(err)
		return
	}
	c.inherited = &w
}

// restore puts what was inherited, if anything.
func (c *checkpoint) restore(into kernel) {
	if c.inherited == nil {
		return
	}
	if err := into.put(*c.inherited); err != nil {
		c.log.Error("cannot load the NetworkPolicies that the last agent knew", "reason", err)
	}
}

// note takes what has been loaded, for the next save: to write it each time would cost more than to load it.
func (c *checkpoint) note(w netpolicy.World) {
	c.inherited, c.unsaved = nil, &w
	if len(w.Policies) == 0 { // at once: that there are no rules must not pass for a loss
		c.unsaved = nil
		c.warn(os.Remove(c.path))
	}
}

// save leaves no file rather than an old one, which may let through what has been forbidden since.
func (c *checkpoint) save() {
	if c.unsaved == nil {
		return
	}
	err := c.write(*c.unsaved)
	if err != nil && !c.failing {
		c.warn(err)
		c.warn(os.Remove(c.path))
	}
	c.unsaved, c.failing = nil, err != nil
}

func (c *checkpoint) write(w netpolicy.World) error {
	data, err := json.Marshal(w)
	if err != nil {
		return err
	}
	if len(data) > maxCheckpoint {
		return fmt.Errorf("policies and pods take %d bytes, and may take %d", len(data), maxCheckpoint)
	}
	return host.WriteFile(c.path, data, 0o600)
}

func (c *checkpoint) warn(err error) {
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.log.Warn("a new agent may need the API to bring lost rules of the NetworkPolicies back", "file", c.path, "reason", err)
	}
}
