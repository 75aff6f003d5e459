package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/flannel-io/flannel/pkg/backend"
	"github.com/flannel-io/flannel/pkg/ip"
	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	"golang.zx2c4.com/wireguard/tun"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
	"k8s.io/klog/v2"
)

const (
	wireguardType = "wireguard"
	wireguardLink = "flannel-wg" // as upstream calls it
	// wireguardHeaders are those of IPv6 (40 bytes), UDP (8) and WireGuard itself (32).
	wireguardHeaders = 80
	// settled is when all machines have been told of that were there at the start.
	settled = 10 * time.Second
)

// wireguard is a backend that machines with upstream's understand, where pods have IPv4 only. It is not upstream's own, which
// takes the link away when flanneld stops, and with it all pods' connections, and has no use for a kernel
// without WireGuard. There this process does the kernel's part, as wireguard-go does.
type wireguard struct {
	nodes   subnet.Manager
	outside *backend.ExternalInterface
}

func newWireguard(nodes subnet.Manager, outside *backend.ExternalInterface) (backend.Backend, error) {
	return wireguard{nodes, outside}, nil
}

// wireguardSettings are of the network configuration's Backend.
type wireguardSettings struct {
	ListenPort uint16
	KeyFile    string
}

func (w wireguard) RegisterNetwork(ctx context.Context, _ *sync.WaitGroup, network *subnet.Config) (backend.Network, error) {
	settings := wireguardSettings{ListenPort: 51820, KeyFile: "/run/flannel/wgkey"}
	if err := json.Unmarshal(network.Backend, &settings); err != nil {
		return nil, fmt.Errorf("cannot read the backend's configuration: %w", err)
	}
	key, err := readKey(settings.KeyFile)
	if err != nil {
		return nil, err
	}
	t := &tunnel{network: network, nodes: w.nodes, mtu: w.outside.Iface.MTU - wireguardHeaders, peers: map[string]wgtypes.Key{}}
	if err := t.open(); err != nil {
		return nil, err
	}
	if t.control, err = wgctrl.New(); err != nil {
		return nil, fmt.Errorf("cannot control WireGuard: %w", err)
	}
	if err := t.join(ctx, w.outside, key, settings.ListenPort); err != nil {
		return nil, errors.Join(err, t.control.Close())
	}
	return t, nil
}

// join gets the machine a lease, with what the others must know of it, and configures the link.
func (t *tunnel) join(ctx context.Context, outside *backend.ExternalInterface, key wgtypes.Key, port uint16) (err error) {
	listen := int(port)
	if err := t.control.ConfigureDevice(wireguardLink, wgtypes.Config{PrivateKey: &key, ListenPort: &listen}); err != nil {
		return fmt.Errorf("cannot give %s its key: %w", wireguardLink, err)
	}
	data, err := json.Marshal(identity{PublicKey: key.PublicKey().String(), Port: port})
	if err != nil {
		return err
	}
	attrs := &lease.LeaseAttrs{BackendType: wireguardType, PublicIP: ip.FromIP(outside.ExtAddr), BackendData: data}
	if t.network.EnableIPv6 {
		attrs.BackendV6Data = data
		attrs.PublicIPv6 = ip.FromIP6(outside.ExtV6Addr)
	}
	if t.lease, err = t.nodes.AcquireLease(ctx, attrs); err != nil {
		return fmt.Errorf("cannot get a lease: %w", err)
	}
	return t.configure()
}

// readKey returns this machine's private key, which is made the first time.
func readKey(path string) (wgtypes.Key, error) {
	text, err := os.ReadFile(path)
	if err == nil {
		key, err := wgtypes.ParseKey(string(text))
		if err != nil {
			return key, fmt.Errorf("%s has no key of WireGuard; without the file there is a new one: %w", path, err)
		}
		return key, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return wgtypes.Key{}, err
	}
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return key, err
	}
	return key, writeKey(path, key.String())
}

// writeKey makes the file in one step, whatever happens: half a key would be in the way for ever.
func writeKey(path, key string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(path+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(key)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// tunnel leads to the pods of all other machines.
type tunnel struct {
	network *subnet.Config
	nodes   subnet.Manager
	lease   *lease.Lease
	mtu     int
	link    netlink.Link
	control *wgctrl.Client
	peers   map[string]wgtypes.Key // by subnet
}

func (t *tunnel) Lease() *lease.Lease { return t.lease }
func (t *tunnel) MTU() int            { return t.mtu }

// open finds the link that an earlier run has left, or an earlier try, or makes it.
func (t *tunnel) open() (err error) {
	if t.link, err = netlink.LinkByName(wireguardLink); err == nil {
		return netlink.LinkSetMTU(t.link, t.mtu)
	}
	link := &netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Name: wireguardLink, MTU: t.mtu}, LinkType: wireguardType}
	err = netlink.LinkAdd(link)
	if errors.Is(err, syscall.EOPNOTSUPP) {
		err = serveTunnel(t.mtu)
	}
	if err != nil {
		return fmt.Errorf("cannot make the link %s: %w", wireguardLink, err)
	}
	t.link, err = netlink.LinkByName(wireguardLink)
	return err
}

// serveTunnel is WireGuard where the kernel has none, for as long as this process runs.
func serveTunnel(mtu int) error {
	packets, err := tun.CreateTUN(wireguardLink, mtu)
	if err != nil {
		return fmt.Errorf("this kernel has no WireGuard, and there is no TUN for it: %w", err)
	}
	log := &device.Logger{Verbosef: device.DiscardLogf, Errorf: klog.Errorf}
	end := device.NewDevice(packets, conn.NewDefaultBind(), log)
	if err := obey(end); err != nil {
		end.Close() // and the link with it, or the next try would take it for a good one
		return fmt.Errorf("cannot take orders for %s: %w", wireguardLink, err)
	}
	return nil
}

// obey has a device be controlled like the kernel's.
func obey(end *device.Device) error {
	file, err := ipc.UAPIOpen(wireguardLink)
	if err != nil {
		return err
	}
	orders, err := ipc.UAPIListen(wireguardLink, file)
	if err != nil {
		return err
	}
	go func() {
		for {
			c, err := orders.Accept()
			if err != nil {
				return
			}
			go end.IpcHandle(c)
		}
	}()
	return end.Up()
}

// configure gives the link its addresses, and leads all pods' packets there that are not for this machine.
func (t *tunnel) configure() error {
	var ranges []*net.IPNet
	if t.network.EnableIPv4 {
		ranges = append(ranges, t.network.Network.ToIPNet())
		own := ip.IP4Net{IP: t.lease.Subnet.IP, PrefixLen: 32}
		if err := ip.EnsureV4AddressOnLink(own, t.network.Network, t.link); err != nil {
			return fmt.Errorf("cannot give %s its address: %w", wireguardLink, err)
		}
	}
	if t.network.EnableIPv6 {
		ranges = append(ranges, t.network.IPv6Network.ToIPNet())
		own := ip.IP6Net{IP: t.lease.IPv6Subnet.IP, PrefixLen: 128}
		if err := ip.EnsureV6AddressOnLink(own, t.network.IPv6Network, t.link); err != nil {
			return fmt.Errorf("cannot give %s its address: %w", wireguardLink, err)
		}
	}
	if err := netlink.LinkSetUp(t.link); err != nil {
		return fmt.Errorf("cannot set %s up: %w", wireguardLink, err)
	}
	for _, pods := range ranges {
		route := &netlink.Route{LinkIndex: t.link.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: pods}
		if err := netlink.RouteReplace(route); err != nil {
			return fmt.Errorf("cannot lead %s to %s: %w", pods, wireguardLink, err)
		}
	}
	return nil
}

// Run follows the machines that come and go until ctx ends.
func (t *tunnel) Run(ctx context.Context) {
	events, all := make(chan []lease.Event), time.After(settled)
	go subnet.WatchLeases(ctx, t.nodes, t.lease, events)
	for {
		select {
		case <-ctx.Done():
			return
		case <-all:
			if err := t.forget(); err != nil {
				klog.Errorf("cannot look for machines that have gone while flanneld was off: %v", err)
			}
		case some := <-events:
			for _, e := range some {
				if err := t.heed(e); err != nil {
					klog.Errorf("cannot follow a change of the machine with the pods %s: %v", e.Lease.Subnet, err)
				}
			}
		}
	}
}

// forget ends what an earlier run has had with machines that have gone since.
func (t *tunnel) forget() error {
	known := slices.Collect(maps.Values(t.peers))
	has, err := t.control.Device(wireguardLink)
	if err != nil {
		return err
	}
	var gone []wgtypes.PeerConfig
	for _, p := range has.Peers {
		if !slices.Contains(known, p.PublicKey) {
			gone = append(gone, wgtypes.PeerConfig{PublicKey: p.PublicKey, Remove: true})
		}
	}
	return t.control.ConfigureDevice(wireguardLink, wgtypes.Config{Peers: gone})
}

// heed has WireGuard know a machine, or forget it.
func (t *tunnel) heed(e lease.Event) error {
	where := e.Lease.Subnet.String()
	var changes []wgtypes.PeerConfig
	peer, err := peerOf(e.Lease)
	if err != nil {
		return err
	}
	if old, known := t.peers[where]; known && (e.Type == lease.EventRemoved || old != peer.PublicKey) {
		delete(t.peers, where)
		changes = append(changes, wgtypes.PeerConfig{PublicKey: old, Remove: true})
	}
	if e.Type == lease.EventAdded {
		changes = append(changes, peer)
		t.peers[where] = peer.PublicKey
	}
	return t.control.ConfigureDevice(wireguardLink, wgtypes.Config{Peers: changes})
}

func peerOf(l lease.Lease) (wgtypes.PeerConfig, error) {
	who := identityIn(l.Attrs.BackendData)
	key, err := wgtypes.ParseKey(who.PublicKey)
	if err != nil {
		return wgtypes.PeerConfig{}, fmt.Errorf("cannot read its key: %w", err)
	}
	pods := []net.IPNet{*l.Subnet.ToIPNet()}
	if l.EnableIPv6 {
		pods = append(pods, *l.IPv6Subnet.ToIPNet())
	}
	// To say something at once, and then now and then, has a machine that knows of an earlier link of
	// this one learn of the new one. Otherwise it would send to the old one for 15 s.
	word := 25 * time.Second
	return wgtypes.PeerConfig{
		PublicKey: key, Endpoint: &net.UDPAddr{IP: l.Attrs.PublicIP.ToIP(), Port: int(who.Port)},
		ReplaceAllowedIPs: true, AllowedIPs: pods, PersistentKeepaliveInterval: &word,
	}, nil
}
