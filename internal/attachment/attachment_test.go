package attachment

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/nftable"
)

const (
	plugins = `{"cniVersion":"1.0.0","name":"kuorum","plugins":[{"type":"ptp"},{"type":"portmap","backend":"nftables"}]}`
	web     = `{"HostPort":81,"ContainerPort":8080,"Protocol":"tcp","HostIP":""}`
	four    = `{"address":"10.244.0.2/24"}`
	six     = `{"address":"fd44::2/64"}`
)

func bound(address string) string { return strings.Replace(web, `""`, `"`+address+`"`, 1) }

// machine is a cache, and a kernel in which a pod has one rule of IPv4.
type machine struct {
	t   *testing.T
	dir string
	log bytes.Buffer

	mu     sync.Mutex
	rules  []string
	calls  []string
	broken error // portmap
}

// cache writes a file as containerd does.
func (m *machine) cache(id, namespace, ports, addresses string) {
	m.t.Helper()
	text := fmt.Sprintf(`{"kind":"cniCacheV1","containerId":%q,"config":%q,"ifName":"eth0","netns":%q,"capabilityArgs":{"portMappings":[%s]},"result":{"ips":[%s]}}`,
		id, base64.StdEncoding.EncodeToString([]byte(plugins)), namespace, ports, addresses)
	if err := os.WriteFile(filepath.Join(m.dir, id), []byte(text), 0o600); err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) uncache(id string) {
	m.t.Helper()
	if err := os.Remove(filepath.Join(m.dir, id)); err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) owners(f nftable.Family) ([]string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if f == nftable.IP6 {
		return nil, nil
	}
	return slices.Clone(m.rules), nil
}

func (m *machine) call(_ context.Context, command string, p pod) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.broken != nil:
		return m.broken
	case command == "ADD":
		m.rules = append(m.rules, p.ID)
	default:
		m.rules = slices.DeleteFunc(m.rules, func(id string) bool { return id == p.ID })
	}
	m.calls = append(m.calls, command+" "+p.ID)
	return nil
}

func (m *machine) set(broken error, rules ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.broken, m.rules = broken, rules
}

// after lets time pass, in which portmap must get these calls.
func (m *machine) after(d time.Duration, want ...string) {
	m.t.Helper()
	<-time.After(d)
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	if diff := cmp.Diff(want, m.calls); diff != "" {
		m.t.Errorf("calls (-want +got):\n%s", diff)
	}
	m.calls = nil
}

// onMachine has a Keeper run beside the pods a and b, which have their rules. Its next look is lookEvery away.
func onMachine(t *testing.T, do func(*machine)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		m := &machine{t: t, dir: t.TempDir(), rules: []string{"a", "b"}}
		m.cache("a", m.dir, web, four)
		m.cache("b", m.dir, web, four)
		k := New("", slog.New(slog.NewTextHandler(&m.log, nil)))
		k.cache, k.owners, k.call = filepath.Join(m.dir, "*"), m.owners, m.call
		k.destinations = func() ([]netip.Prefix, error) { return nil, nil } // these pods have no links
		go k.Run(t.Context())
		m.after(0)
		do(m)
	})
}

func TestLostRulesComeBack(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.cache("without ports", m.dir, "", four)
		m.cache("of an earlier boot", filepath.Join(m.dir, "gone"), web, four)
		m.cache("with words for nft", m.dir, web+","+bound("fe80::1%a #"), four+","+six)
		m.cache("half written", m.dir, "{", four)
		m.set(nil, "b")
		m.after(10*time.Second, "DEL a", "ADD a")
		m.after(time.Minute)
	})
}

// TestEndingPodIsLeftAlone: the runtime removes its rules first, and its file last.
func TestEndingPodIsLeftAlone(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.set(nil, "b")
		m.after(lookEvery + ending/2)
		m.uncache("a")
		m.set(nil)
		m.after(ending)
		m.uncache("b")
		m.after(time.Minute)
	})
}

func TestPodThatEndsSlowlyLeavesNoRules(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.set(nil, "b")
		m.after(lookEvery+ending, "DEL a", "ADD a")
		m.uncache("a")
		m.after(time.Minute, "DEL a")
	})
}

func TestFailureIsLoggedOnceAndTriedAgain(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.set(errors.New("no nft"), "b")
		if m.after(time.Minute); strings.Count(m.log.String(), "no nft") != 1 {
			m.t.Errorf("the log has\n%s", &m.log)
		}
		m.set(nil, "b")
		m.after(10*time.Second, "DEL a", "ADD a")
	})
}

// TestRulesOfAPod: to expect one too many would have them replaced for ever.
func TestRulesOfAPod(t *testing.T) {
	for name, c := range map[string]struct {
		ports, addresses string
		want             [2]int
	}{
		"one family":                {web + "," + web, four, [2]int{2, 0}},
		"both":                      {web, four + "," + six, [2]int{1, 1}},
		"bound to all of one":       {bound("0.0.0.0") + "," + web, four + "," + six, [2]int{2, 1}},
		"bound to one of IPv6":      {bound("2001:2::1"), four + "," + six, [2]int{0, 1}},
		"to one that the pod lacks": {bound("::"), four, [2]int{0, 0}},
	} {
		m := &machine{t: t, dir: t.TempDir()}
		m.cache("a", m.dir, c.ports, c.addresses)
		p := cached(filepath.Join(m.dir, "*"))[0]
		if got := [2]int{p.rules(nftable.IP), p.rules(nftable.IP6)}; got != c.want {
			t.Errorf("%s: %v rules, want %v", name, got, c.want)
		}
	}
}

// TestLostRoutesComeBack: those that are missing, each by the link of its pod, also when another fails.
func TestLostRoutesComeBack(t *testing.T) {
	attached := func(id, link string, addresses ...string) pod {
		return pod{ID: id, Result: fmt.Appendf(nil, `{"interfaces":[{"name":%q},{"name":"eth0","sandbox":"/run/netns/x"}],"ips":[%s]}`, link, strings.Join(addresses, ","))}
	}
	var made []string
	k := New("", slog.New(slog.DiscardHandler))
	k.destinations = func() ([]netip.Prefix, error) {
		return []netip.Prefix{netip.MustParsePrefix("10.244.0.0/24"), netip.MustParsePrefix("10.244.0.2/32")}, nil
	}
	k.route = func(link string, own, to netip.Addr) (bool, error) {
		if made = append(made, fmt.Sprint(link, " ", own, " ", to)); link == "veth0" {
			return false, errors.New("no memory")
		}
		return true, nil
	}
	err := k.keepRoutes([]pod{
		attached("failing", "veth0", `{"address":"10.244.0.9/24","gateway":"10.244.0.1"}`),
		attached("half", "veth1", four, `{"address":"fd44::2/64","gateway":"fd44::1"}`),
		{ID: "unreadable", Result: []byte(`{"ips":7}`)},
	})
	if diff := cmp.Diff([]string{"veth0 10.244.0.1 10.244.0.9", "veth1 fd44::1 fd44::2"}, made); diff != "" {
		t.Errorf("routes (-want +got):\n%s", diff)
	}
	if err == nil || !strings.Contains(err.Error(), "sandbox failing: no memory") {
		t.Errorf("it says %v", err)
	}
}
