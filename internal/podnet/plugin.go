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
	"strings"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

const (
	cniVersion = "1.0.0"
	commandAdd = "ADD"            // for a pod that does not run yet
	patience   = 10 * time.Second // with the Keeper; kubelet tries again after an error
	retry      = 100 * time.Millisecond
)

// Codes of errors, by the specification of CNI.
const (
	badVersion     = 1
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
}

func (f *fault) Error() string { return f.Message }

func faultf(code int, format string, args ...any) error {
	return &fault{cniVersion, code, fmt.Errorf(format, args...).Error()}
}

// Plugin is one run of the CNI plugin kuorum-policy, the last one in a machine's list: it lets a new
// pod run once the Keeper has loaded its policies. What the others have made of the pod's network is passed
// on. It blocks for some twenty seconds at most. An error has been written to stdout as
// the runtime wants it; the process should end with a status that is not zero.
func (g Gate) Plugin(ctx context.Context, env func(string) string, stdin io.Reader, stdout io.Writer) error {
	answer, err := g.command(ctx, env, stdin)
	if err != nil {
		f, ok := errors.AsType[*fault](err)
		if !ok {
			f = &fault{cniVersion, failedIO, err.Error()}
		}
		answer, _ = json.Marshal(f) // strings and a number
	}
	_, failed := stdout.Write(answer)
	return errors.Join(err, failed)
}

func (g Gate) command(ctx context.Context, env func(string) string, stdin io.Reader) (answer []byte, err error) {
	which, uid, noPod := podOf(env("CNI_ARGS"))
	box := Sandbox{Namespace: which.Namespace, Name: which.Name, UID: uid, Container: env("CNI_CONTAINERID")}
	switch command := env("CNI_COMMAND"); command {
	case "VERSION":
		return fmt.Appendf(nil, `{"cniVersion":%q,"supportedVersions":[%[1]q]}`, cniVersion), nil
	case "DEL":
		return nil, g.remove(box.Container)
	case commandAdd, "CHECK":
		if noPod != nil {
			return nil, noPod
		}
		result, err := readResult(stdin, &box)
		if err != nil {
			return nil, err
		}
		if command == "CHECK" {
			return nil, g.pass(ctx, command, box)
		}
		if err := g.write(box); err != nil {
			return nil, err
		}
		return result, g.pass(ctx, command, box)
	default:
		return nil, faultf(badEnvironment, "kuorum-policy knows no CNI_COMMAND %q", command)
	}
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

// readResult returns what the plugins before this one have made, as it is, and writes the pod's addresses in it to box.
func readResult(stdin io.Reader, box *Sandbox) (json.RawMessage, error) {
	var config struct {
		CNIVersion string          `json:"cniVersion"`
		Result     json.RawMessage `json:"prevResult"`
	}
	if err := json.NewDecoder(stdin).Decode(&config); err != nil {
		return nil, faultf(badJSON, "cannot read the network configuration: %w", err)
	}
	if config.CNIVersion != cniVersion {
		return nil, faultf(badVersion, "kuorum-policy knows CNI %s only, not %q", cniVersion, config.CNIVersion)
	}
	var result struct {
		IPs []struct{ Address netip.Prefix }
	}
	if len(config.Result) > 0 {
		if err := json.Unmarshal(config.Result, &result); err != nil {
			return nil, faultf(badJSON, "cannot read prevResult: %w", err)
		}
	}
	for _, ip := range result.IPs {
		if a := ip.Address.Addr(); a.Is4() {
			box.Address = cmp.Or(box.Address, a)
		} else {
			box.IPv6 = cmp.Or(box.IPv6, a)
		}
	}
	if box.Address.IsValid() {
		return config.Result, nil
	}
	return nil, faultf(badConfig, "the pod has no IPv4 address: kuorum-policy must come after the plugin that gives it one")
}

// pass blocks until the Keeper says that the pod may run. The Keeper may start anew meanwhile.
func (g Gate) pass(ctx context.Context, command string, box Sandbox) error {
	for start := time.Now(); ; pause.For(ctx, retry) {
		err := g.ask(ctx, command, box)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil || time.Since(start) > patience {
			return faultf(tryLater, "the pod must not run yet: %w; see %s/%s", err, component.LogDir, component.AgentLog)
		}
	}
}

// ask has the Keeper say whether the pod may run, which may take askFor and holdBack.
func (g Gate) ask(ctx context.Context, command string, box Sandbox) error {
	body, err := json.Marshal(box)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://gate/"+command, bytes.NewReader(body))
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
