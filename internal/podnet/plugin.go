package podnet

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

const (
	cniVersion = "1.0.0"
	patience   = 10 * time.Second // with the Keeper; kubelet tries again after an error
	retry      = 100 * time.Millisecond
)

// Codes of errors, by the specification of CNI.
const (
	badEnvironment = 4
	failedIO       = 5
	badJSON        = 6
	badConfig      = 7
	tryLater       = 11
)

// fault is an error as the runtime wants to read it.
type fault struct {
	Version string `json:"cniVersion"`
	Code    int    `json:"code"`
	Message string `json:"msg"`
	Details string `json:"details,omitempty"`
}

func (f *fault) Error() string { return f.Message }

func faultf(code int, format string, args ...any) error {
	return &fault{Version: cniVersion, Code: code, Message: fmt.Errorf(format, args...).Error()}
}

// Plugin is one run of the CNI plugin kuorum-policy, which ptp asks for a new pod's addresses. It has them from host-local, and tells
// them once the Keeper has loaded the pod's policies: until then the pod has no link, so no packet comes or goes (ADR 0076).
// It blocks for some twenty seconds at most. An error has been written to stdout as
// the runtime wants it; the process should end with a status that is not zero.
func (g Gate) Plugin(ctx context.Context, env func(string) string, stdin io.Reader, stdout io.Writer) error {
	answer, err := g.command(ctx, env, stdin)
	if err != nil {
		f, ok := errors.AsType[*fault](err)
		if !ok {
			f = &fault{Version: cniVersion, Code: failedIO, Message: err.Error()}
		}
		answer, _ = json.Marshal(f) // strings and a number
	}
	_, failed := stdout.Write(answer)
	return errors.Join(err, failed)
}

func (g Gate) command(ctx context.Context, env func(string) string, stdin io.Reader) (answer []byte, err error) {
	switch env("CNI_COMMAND") {
	case "VERSION":
		return fmt.Appendf(nil, `{"cniVersion":%q,"supportedVersions":[%[1]q]}`, cniVersion), nil
	case "ADD":
		return g.add(ctx, env, stdin)
	case "DEL":
		if err := g.remove(env("CNI_CONTAINERID")); err != nil { // while the address is not free for another pod
			return nil, err
		}
	}
	return hostLocal(ctx, env, stdin)
}

// add leaves the addresses taken if it fails: the runtime follows each such ADD with a DEL.
func (g Gate) add(ctx context.Context, env func(string) string, stdin io.Reader) (result []byte, err error) {
	which, uid, err := podOf(env("CNI_ARGS"))
	if err != nil {
		return nil, err
	}
	if result, err = hostLocal(ctx, env, stdin); err != nil {
		return nil, err
	}
	box := Sandbox{Namespace: which.Namespace, Name: which.Name, UID: uid, Container: env("CNI_CONTAINERID")}
	if err := readResult(result, &box); err != nil {
		return nil, err
	}
	if err := g.write(box); err != nil {
		return nil, err
	}
	return result, g.pass(ctx, box)
}

// hostLocal passes the call on to that plugin (CNI specification 1.0, section 4). It is not interrupted: a record of an address that is
// left empty stays taken.
func hostLocal(ctx context.Context, env func(string) string, config io.Reader) (answer []byte, err error) {
	const name = "host-local"
	dirs := filepath.SplitList(env("CNI_PATH"))
	i := slices.IndexFunc(dirs, func(dir string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	})
	if i < 0 {
		return nil, faultf(badEnvironment, "CNI_PATH has no %s: %q", name, dirs)
	}
	cmd := exec.CommandContext(context.WithoutCancel(ctx), filepath.Join(dirs[i], name))
	cmd.Stdin = config
	for _, variable := range []string{"CNI_COMMAND", "CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME", "CNI_ARGS", "CNI_PATH"} {
		cmd.Env = append(cmd.Env, variable+"="+env(variable))
	}
	if answer, err = cmd.Output(); err == nil {
		return answer, nil
	}
	if f := (&fault{Version: cniVersion}); json.Unmarshal(answer, f) == nil && f.Message != "" {
		return nil, f
	}
	return nil, fmt.Errorf("cannot call %s: %w", name, err)
}

// podOf reads what the runtime says of a pod, such as K8S_POD_NAME=one;K8S_POD_NAMESPACE=default.
func podOf(args string) (which kubeapi.Key, uid string, err error) {
	values := map[string]string{}
	for arg := range strings.SplitSeq(args, ";") {
		key, value, _ := strings.Cut(arg, "=")
		values[key] = value
	}
	for _, key := range []string{"K8S_POD_NAMESPACE", "K8S_POD_NAME"} {
		if values[key] == "" {
			return which, "", faultf(badEnvironment, "CNI_ARGS has no %s: %q", key, args)
		}
	}
	return kubeapi.Key{Namespace: values["K8S_POD_NAMESPACE"], Name: values["K8S_POD_NAME"]}, values["K8S_POD_UID"], nil
}

// readResult writes the addresses that host-local has given to box.
func readResult(data []byte, box *Sandbox) error {
	var result struct {
		IPs []struct{ Address netip.Prefix }
	}
	if err := json.Unmarshal(data, &result); err != nil {
		return faultf(badJSON, "cannot read what host-local has answered: %w", err)
	}
	for _, ip := range result.IPs {
		if a := ip.Address.Addr(); a.Is4() {
			box.Address = cmp.Or(box.Address, a)
		} else {
			box.IPv6 = cmp.Or(box.IPv6, a)
		}
	}
	if !box.Address.IsValid() {
		return faultf(badConfig, "the pod gets no IPv4 address, by which its policies would know it")
	}
	return nil
}

// pass blocks until the Keeper says that the pod may run. The Keeper may start anew meanwhile.
func (g Gate) pass(ctx context.Context, box Sandbox) error {
	for start := time.Now(); ; pause.For(ctx, retry) {
		err := g.ask(ctx, box)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil || time.Since(start) > patience {
			return faultf(tryLater, "the pod must not run yet: %w; see %s/%s", err, component.LogDir, component.AgentLog)
		}
	}
}

// ask has the Keeper say whether the pod may run, which may take askFor and holdBack.
func (g Gate) ask(ctx context.Context, box Sandbox) error {
	body, err := json.Marshal(box)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://gate/", bytes.NewReader(body))
	if err != nil {
		return err
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", g.socket())
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: askFor + 3*holdBack}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("this machine's agent does not answer: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusOK {
		return nil
	}
	why, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<12))
	return errors.New(strings.TrimSpace(string(why)))
}
