package attachment

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"time"
)

// The plugins of component.CNI.
const (
	ptp       = "ptp"
	portmap   = "portmap"
	bandwidth = "bandwidth"
)

// request is what a runtime makes of the list for one plugin (CNI specification 1.0, section 3).
func (p pod) request(plugin string) ([]byte, error) {
	var list struct {
		CNIVersion, Name string
		Plugins          []map[string]any
	}
	if err := json.Unmarshal(p.Config, &list); err != nil {
		return nil, err
	}
	i := slices.IndexFunc(list.Plugins, func(one map[string]any) bool { return one["type"] == plugin })
	if i < 0 {
		return nil, fmt.Errorf("it was started without %s", plugin)
	}
	own := list.Plugins[i]
	own["cniVersion"], own["name"], own["runtimeConfig"], own["prevResult"] = list.CNIVersion, list.Name, p.Capabilities, p.Result
	return json.Marshal(own)
}

// pluginDir is the path of a directory.
type pluginDir string

// callPatience is for a busy machine: a call takes some tens of milliseconds.
const callPatience = time.Minute

func (dir pluginDir) call(ctx context.Context, plugin, command string, p pod) error {
	request, err := p.request(plugin)
	if err != nil {
		return fmt.Errorf("cannot call %s for the sandbox %s: %w", plugin, p.ID, err)
	}
	ctx, cancel := context.WithTimeout(ctx, callPatience)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(string(dir), plugin))
	cmd.Env = append(cmd.Environ(), // portmap looks for nft in the PATH
		"CNI_COMMAND="+command, "CNI_CONTAINERID="+p.ID, "CNI_NETNS="+p.Namespace, "CNI_IFNAME="+p.Link, "CNI_PATH="+string(dir))
	cmd.Stdin, cmd.WaitDelay = bytes.NewReader(request), time.Second
	if said, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("cannot have %s %s the sandbox %s: %w: %.1000s", plugin, command, p.ID, err, bytes.TrimSpace(said))
	}
	return nil
}
