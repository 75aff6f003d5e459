package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
)

// The helper is this test binary with these variables set. It runs one check
// in namespaces of its own, so that nothing of the host's can be touched, and
// never the tests: it could not start itself again.
const (
	helperCheck = "KUORUM_HOST_TEST_CHECK"
	helperDir   = "KUORUM_HOST_TEST_DIR"
	helperHost  = "KUORUM_HOST_TEST_NET" // the network namespace it must not be in
)

func TestMain(m *testing.M) {
	if name := os.Getenv(helperCheck); name != "" {
		runtime.LockOSThread()
		os.Exit(runCheck(name))
	}
	os.Exit(m.Run())
}

func runCheck(name string) int {
	checks := map[string]func() error{"disk": checkBadDisk, "switch": checkSwitch, "idle": checkIdle, "outlive": checkOutlive, "files": checkOpenFiles}
	own, err := os.Readlink("/proc/self/ns/net")
	if err == nil && own == os.Getenv(helperHost) {
		err = errors.New("this is the host's network")
	}
	if err == nil {
		err = checks[name]()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// helper is a command that runs a check in new network and mount namespaces.
func helper(check, dir, hostNet string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), helperCheck+"="+check, helperDir+"="+dir, helperHost+"="+hostNet)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	return cmd
}

func inNamespace(t *testing.T, check, dir string) {
	t.Helper()
	hostNet, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	runtime.LockOSThread() // Pdeathsig is the thread's
	defer runtime.UnlockOSThread()
	if out, err := helper(check, dir, hostNet).CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
}

func checkBadDisk() error {
	dir := os.Getenv(helperDir)
	if err := errors.Join(
		syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""),
		syscall.Mount("tiny", dir, "tmpfs", 0, "size=64k"),
	); err != nil {
		return err
	}
	path := filepath.Join(dir, "file")
	if err := WriteFile(path, []byte("old"), 0o600); err != nil {
		return err
	}
	if err := WriteFile(path, make([]byte, 1<<20), 0o600); !errors.Is(err, syscall.ENOSPC) || strings.Contains(err.Error(), ".tmp-") {
		return fmt.Errorf("on a full disk: %w", err)
	}
	if err := stillOld(dir); err != nil {
		return err
	}
	if err := syscall.Mount("", dir, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""); err != nil {
		return err
	}
	if err := WriteFile(path, []byte("new"), 0o600); !errors.Is(err, syscall.EROFS) {
		return fmt.Errorf("on a read-only disk: %w", err)
	}
	return stillOld(dir)
}

func stillOld(dir string) error {
	data, err := os.ReadFile(filepath.Join(dir, "file"))
	if err != nil || string(data) != "old" {
		return fmt.Errorf("the old content is %q, %w", data, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 1 {
		return fmt.Errorf("something was left: %v, %w", entries, err)
	}
	return nil
}

func TestOutlivePods(t *testing.T) { inNamespace(t, "outlive", t.TempDir()) }

func checkOutlive() error {
	if err := OutlivePods(); err != nil || !CanLowerOOMScore() {
		if !CanLowerOOMScore() && errors.Is(err, syscall.EACCES) {
			return nil // in a container; the emulated machine of test/vm may
		}
		return fmt.Errorf("it may: %t, and: %w", CanLowerOOMScore(), err)
	}
	if child, err := exec.Command("cat", "/proc/self/oom_score_adj").Output(); err != nil || string(child) != "-999\n" {
		return fmt.Errorf("a child has the value %q, %w", child, err)
	}
	return nil
}

// TestChildrenHaveOpenFiles, whatever the shell has that this process comes from.
func TestChildrenHaveOpenFiles(t *testing.T) {
	cmd := helper("files", "", "")
	cmd.Path, cmd.Args = "/bin/sh", []string{"sh", "-ec", `ulimit -Sn 256; ulimit -Hn 1000; exec "$0"`, fmt.Sprintf("/proc/%d/exe", os.Getpid())}
	runtime.LockOSThread() // Pdeathsig is the thread's
	defer runtime.UnlockOSThread()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
}

func checkOpenFiles() error {
	if err := ShareOpenFiles(); err != nil {
		return err
	}
	if child, err := exec.Command("sh", "-c", "ulimit -Sn").Output(); err != nil || string(child) != "1000\n" {
		return fmt.Errorf("a child may have %q, %w", child, err)
	}
	return nil
}

func TestSwitchAndMachines(t *testing.T) { inNamespace(t, "switch", t.TempDir()) }

// checkIdle is the network of a machine: it says so and waits for its end.
func checkIdle() error {
	if _, err := fmt.Println("up"); err != nil {
		return err
	}
	_, err := os.Stdin.Read(make([]byte, 1))
	if err != nil && err.Error() != "EOF" {
		return err
	}
	return nil
}

// checkSwitch makes a switch in this fresh namespace, and a machine behind it.
func checkSwitch() error {
	address := netip.MustParsePrefix("198.18.7.1/24")
	if err := MakeSwitch(1400, address, netip.MustParsePrefix("2001:2:7::1/64")); err != nil {
		return err
	}
	if err := wantAddress(bridgeName, address); err != nil {
		return err
	}
	for _, away := range []string{"192.0.2.1:80", "[2001:db8::1]:80"} {
		if _, err := net.Dial("tcp", away); !errors.Is(err, syscall.EHOSTUNREACH) {
			return fmt.Errorf("the way out to %s is not closed at once: %w", away, err)
		}
	}
	if err := checkIPv6(); err != nil {
		return err
	}
	if err := AddLoopbackAddress(netip.MustParseAddr("169.254.20.10")); err != nil {
		return err
	}
	if err := AddLoopbackAddress(netip.MustParseAddr("169.254.20.10")); err != nil {
		return fmt.Errorf("an address that is there: %w", err)
	}
	if err := wantAddress("lo", netip.MustParsePrefix("169.254.20.10/32")); err != nil {
		return err
	}
	for _, backend := range []string{"vxlan", "host-gw"} {
		if err := ProbeLinks(backend); err != nil {
			return err
		}
	}
	if _, err := netlink.LinkByName("probe0"); err == nil {
		return errors.New("the probe link was left")
	}
	return plugMachine()
}

// checkIPv6 looks for this machine's address among others, and passes packets on.
func checkIPv6() error {
	if err := configure("lo", netip.MustParsePrefix("2001:2:7::ff/128")); err != nil {
		return err
	}
	for network, want := range map[string]string{"2001:2:7::/64": "2001:2:7::1", "2001:2:8::/64": "invalid IP"} {
		if got, err := AddressIn(netip.MustParsePrefix(network), ""); err != nil || got.String() != want {
			return fmt.Errorf("the address in %s is %s, want %s: %w", network, got, want, err)
		}
	}
	return nil
}

// TestForwardingKeepsRouters: the kernel drops the default route of each link that does not go on to listen to them.
func TestForwardingKeepsRouters(t *testing.T) {
	if err := elsewhere(NetworkNamespace, func() error {
		err := errors.Join(
			netlink.LinkAdd(&netlink.Veth{Name: "own", PeerName: "pod"}),
			netlink.LinkAdd(&netlink.Bridge{Name: "uplink"}),
			netlink.LinkAdd(&netlink.Bridge{Name: "deaf"}), Sysctl("net/ipv6/conf/deaf/accept_ra", "0"),
			ForwardIPv6("own"),
			netlink.LinkAdd(&netlink.Bridge{Name: "later"}),
			ForwardIPv6("own"),
		)
		for setting, want := range map[string]string{
			"all/forwarding": "1", "own/accept_ra": "2", "uplink/accept_ra": "2", "deaf/accept_ra": "0", "pod/accept_ra": "1", "later/accept_ra": "1",
		} {
			if got, _ := os.ReadFile("/proc/sys/net/ipv6/conf/" + setting); firstLine(got) != want {
				err = errors.Join(err, fmt.Errorf("%s is %q, want %s", setting, firstLine(got), want))
			}
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

func plugMachine() error {
	own, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return err
	}
	machine := helper("idle", "", own)
	in, err := machine.StdinPipe()
	if err != nil {
		return err
	}
	out, err := machine.StdoutPipe()
	if err != nil {
		return err
	}
	if err := machine.Start(); err != nil {
		return err
	}
	if _, err := out.Read(make([]byte, 3)); err != nil {
		return err
	}
	mac := net.HardwareAddr{0x02, 0x6b, 198, 18, 7, 11}
	before, err := netlink.LinkByName(bridgeName)
	if err != nil {
		return err
	}
	for range 2 { // a cable left there is replaced
		if err := Plug("m0", machine.Process.Pid, mac, 1400); err != nil {
			return err
		}
	}
	link, err := netlink.LinkByName("m0")
	if err != nil {
		return err
	}
	bridge, err := netlink.LinkByName(bridgeName)
	if err != nil || link.Attrs().MasterIndex != bridge.Attrs().Index {
		return fmt.Errorf("the cable is not in the switch: %w", err)
	}
	if was, is := before.Attrs().HardwareAddr.String(), bridge.Attrs().HardwareAddr.String(); was != is {
		return fmt.Errorf("machines know their gateway as %s, and with another cable it is %s", was, is)
	}
	if err := insideMachine(machine.Process.Pid, mac); err != nil {
		return err
	}
	return errors.Join(in.Close(), machine.Wait())
}

// insideMachine configures the machine's end in its own namespace. The caller
// is locked to its thread, which stays there: nothing follows but the end.
func insideMachine(pid int, mac net.HardwareAddr) error {
	if err := enter(pid, []string{"net"}); err != nil {
		return err
	}
	inherited := []string{"net/ipv4/conf/all/arp_ignore", "net/ipv4/conf/default/arp_ignore"}
	if err := errors.Join(Sysctl(inherited[0], "2"), Sysctl(inherited[1], "2")); err != nil {
		return err
	}
	address := netip.MustParsePrefix("198.18.7.11/24")
	for range 2 {
		if err := ConfigureMachine(address, netip.MustParseAddr("198.18.7.1")); err != nil {
			return err
		}
	}
	for _, setting := range inherited {
		if got, _ := os.ReadFile("/proc/sys/" + setting); firstLine(got) != "0" {
			return fmt.Errorf("%s is %q: pods would not find their gateway", setting, got)
		}
	}
	link, err := netlink.LinkByName("eth0")
	if err != nil {
		return err
	}
	if link.Attrs().HardwareAddr.String() != mac.String() || link.Attrs().MTU != 1400 {
		return fmt.Errorf("eth0 has %s and MTU %d", link.Attrs().HardwareAddr, link.Attrs().MTU)
	}
	if err := wantAddress("eth0", address); err != nil {
		return err
	}
	routes, err := netlink.RouteGet(net.IPv4(192, 0, 2, 1))
	if err != nil || len(routes) != 1 || routes[0].Gw.String() != "198.18.7.1" {
		return fmt.Errorf("the way out is %v, %w", routes, err)
	}
	return nil
}

func wantAddress(name string, want netip.Prefix) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	list, err := netlink.AddrList(link, netlink.FAMILY_V4)
	if err != nil {
		return err
	}
	for _, a := range list {
		if a.IPNet.String() == want.String() && link.Attrs().Flags&net.FlagUp != 0 {
			return nil
		}
	}
	return fmt.Errorf("%s is not up with %s: %v", name, want, list)
}

// TestLinksNameWhatIsMissing asks for links that do not exist; nothing of the
// host is changed by that.
func TestLinksNameWhatIsMissing(t *testing.T) {
	name := "kt" + strconv.Itoa(os.Getpid()%100000)
	if err := LinkUp(name); err == nil || !strings.Contains(err.Error(), "cannot find link "+name) {
		t.Errorf("got %v", err)
	}
}

// TestDialIn connects with somebody who listens where this process is not.
func TestDialIn(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root may enter namespaces")
	}
	if err := elsewhere(NetworkNamespace, func() error {
		if err := LinkUp("lo"); err != nil {
			return err
		}
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		defer ln.Close()
		there, err := os.Open("/proc/thread-self/ns/net")
		if err != nil {
			return err
		}
		defer there.Close()
		conn, err := DialIn(t.Context(), there, "tcp", ln.Addr().String())
		if err != nil {
			return err
		}
		return conn.Close()
	}); err != nil {
		t.Error(err)
	}
}
