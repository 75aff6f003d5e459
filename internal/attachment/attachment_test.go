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
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/host"
	"kuorum/internal/nftable"
)

const (
	plugins = `{"cniVersion":"1.0.0","name":"kuorum","plugins":[{"type":"ptp","mtu":1450},{"type":"portmap","backend":"nftables"}]}`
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
	broken error                // the plugins
	links  map[string]host.Veth // by name
	stuck  string               // the link that cannot be removed
}

// cache is for a pod without a link.
func (m *machine) cache(id, namespace, ports, addresses string) {
	m.t.Helper()
	m.write(id, namespace, `"portMappings":[`+ports+`]`, `"ips":[`+addresses+`]`)
}

// attach is for a pod whose link has its name, and is not there.
func (m *machine) attach(id, address, capabilities string) {
	m.t.Helper()
	if err := os.WriteFile(filepath.Join(m.dir, address), []byte(id+"\r\neth0"), 0o600); err != nil {
		m.t.Fatal(err)
	}
	m.write(id, m.dir, capabilities, `"ips":[{"address":"`+address+`/24","gateway":"10.244.0.1"}],
		"interfaces":[{"name":"`+id+`","mac":"02:00:00:00:00:01"},{"name":"eth0","mac":"02:00:00:00:00:02","sandbox":"/run/netns/x"}]`)
}

// write makes a file as containerd does.
func (m *machine) write(id, namespace, capabilities, result string) {
	m.t.Helper()
	text := fmt.Sprintf(`{"kind":"cniCacheV1","containerId":%q,"config":%q,"ifName":"eth0","netns":%q,"capabilityArgs":{%s},"result":{%s}}`,
		id, base64.StdEncoding.EncodeToString([]byte(plugins)), namespace, capabilities, result)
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

// errKilled is no failure of a plugin: the Keeper that calls one ends there and then.
var errKilled = errors.New("killed")

// errHalfMade is none either: a link is made, gets no addresses, and stays.
var errHalfMade = errors.New("half made")

func (m *machine) call(_ context.Context, plugin, command string, p pod) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case errors.Is(m.broken, errKilled):
		runtime.Goexit()
	case m.broken != nil:
		return m.broken
	case plugin != portmap:
		command = plugin + " " + command
	case command == "ADD":
		m.rules = append(m.rules, p.ID)
	default:
		m.rules = slices.DeleteFunc(m.rules, func(id string) bool { return id == p.ID })
	}
	m.calls = append(m.calls, command+" "+p.ID)
	return nil
}

func (m *machine) addVeth(v host.Veth) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.links[v.Name], m.calls = v, append(m.calls, "link "+v.Name)
	if errors.Is(m.broken, errHalfMade) {
		return m.broken
	}
	return nil
}

func (m *machine) removeLinks(name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if name == m.stuck {
		return errors.New("no memory")
	}
	delete(m.links, name)
	m.calls = append(m.calls, "remove "+name)
	return nil
}

// route finds the route there with its link.
func (m *machine) route(link string, _, _ netip.Addr) (bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, there := m.links[link]; !there {
		return false, host.ErrNoLink
	}
	return false, nil
}

func (m *machine) set(broken error, rules ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.broken, m.rules = broken, rules
}

func (m *machine) stick(link string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stuck = link
}

// after lets time pass, in which there must be these calls.
func (m *machine) after(d time.Duration, want ...string) {
	m.t.Helper()
	synctest.Sleep(d)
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
		m := &machine{t: t, dir: t.TempDir(), rules: []string{"a", "b"}, links: map[string]host.Veth{}}
		m.cache("a", m.dir, web, four)
		m.cache("b", m.dir, web, four)
		m.startKeeper()
		m.after(0)
		do(m)
	})
}

func (m *machine) startKeeper() {
	k := New("", m.dir, filepath.Join(m.dir, "run", "unfinished"), slog.New(slog.NewTextHandler(&m.log, nil)))
	k.cache, k.owners, k.call = filepath.Join(m.dir, "*"), m.owners, m.call
	k.destinations = func() ([]netip.Prefix, error) { return nil, nil }
	k.route, k.addVeth, k.removeLinks = m.route, m.addVeth, m.removeLinks
	go k.Run(m.t.Context())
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
	k := New("", "", filepath.Join(t.TempDir(), "unfinished"), slog.New(slog.DiscardHandler))
	k.destinations = func() ([]netip.Prefix, error) {
		return []netip.Prefix{netip.MustParsePrefix("10.244.0.0/24"), netip.MustParsePrefix("10.244.0.2/32")}, nil
	}
	k.route = func(link string, own, to netip.Addr) (bool, error) {
		if made = append(made, fmt.Sprint(link, " ", own, " ", to)); link == "veth0" {
			return false, errors.New("no memory")
		}
		return true, nil
	}
	err := k.keepLinks(t.Context(), []pod{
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

// TestLostLinksComeBack: as they were, and with what the later plugins had done to them. A pod that ends loses its link before its file.
func TestLostLinksComeBack(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.attach("ending", "10.244.0.3", "")
		m.attach("half ended", "10.244.0.2", "") // another has its address
		m.attach("limited", "10.244.0.4", `"bandwidth":{"IngressRate":1000000}`)
		m.attach("plain", "10.244.0.2", "")
		m.attach("ports", "10.244.0.5", `"portMappings":[`+web+`]`)
		m.after(lookEvery + ending/2)
		m.uncache("ending")
		m.after(ending, "link limited", "bandwidth DEL limited", "bandwidth ADD limited", "link plain", "link ports", "DEL ports", "ADD ports")
		m.after(time.Minute)
		want := "{plain eth0 02:00:00:00:00:01 02:00:00:00:00:02 1450 " + m.dir + " [{10.244.0.2/24 10.244.0.1}]}"
		if got := fmt.Sprint(m.links["plain"]); got != want {
			t.Errorf("the link is\n%s, want\n%s", got, want)
		}
	})
}

func TestNoLinkWithoutItsLimits(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.attach("limited", "10.244.0.2", `"bandwidth":{"IngressRate":1000000}`)
		m.set(errors.New("no ifb"), "a", "b")
		m.after(lookEvery+ending, "link limited", "remove limited")
		m.set(nil, "a", "b")
		m.after(time.Minute, "link limited", "bandwidth DEL limited", "bandwidth ADD limited")
	})
}

// TestUnfinishedLinkIsMadeAnew: to the next agent it looks like one that only lacks its route. Whole ones are left alone.
func TestUnfinishedLinkIsMadeAnew(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.attach("a plain one", "10.244.0.3", "")
		m.attach("limited", "10.244.0.2", `"bandwidth":{"IngressRate":1000000}`)
		m.set(errKilled, "a", "b")
		m.after(time.Minute, "link a plain one", "link limited")
		m.set(nil, "a", "b")
		m.startKeeper()
		m.after(time.Minute, "remove limited", "link limited", "bandwidth DEL limited", "bandwidth ADD limited")
		m.startKeeper()
		m.after(time.Minute)
	})
}

// TestUnfinishedLinkThatStays is not forgotten, whatever has left it so, and keeps no other from coming back.
func TestUnfinishedLinkThatStays(t *testing.T) {
	for _, cause := range []error{errKilled, errHalfMade, errors.New("no ifb")} {
		t.Run(cause.Error(), func(t *testing.T) {
			onMachine(t, func(m *machine) {
				m.attach("limited", "10.244.0.2", `"bandwidth":{"IngressRate":1000000}`)
				m.stick("limited")
				m.set(cause, "a", "b")
				m.after(time.Minute, "link limited")
				m.set(nil, "a", "b")
				m.attach("plain", "10.244.0.3", "")
				if errors.Is(cause, errKilled) {
					m.startKeeper()
				}
				m.after(time.Minute, "link plain")
				m.stick("")
				m.after(time.Minute, "remove limited", "link limited", "bandwidth DEL limited", "bandwidth ADD limited")
			})
		})
	}
}
