//go:build linux

package netlab

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
)

// translator is a NAT with a Kind. The kernel of its host routes what has to be translated into one of two TUN devices,
// and what comes back from there as usual:
//
//	inside ══ lan0 ─▶ natin  ⇄ box ⇄ natout ◀─ wan0 ══ outside
type translator struct {
	mu  sync.Mutex
	box *natbox.Box // guarded by mu

	devices []*os.File
	done    sync.WaitGroup
}

// The TUN devices, for packets from inside and from outside.
const (
	insideDevice  = "natin"
	outsideDevice = "natout"
)

// Routing tables of a host that translates, with any numbers that the kernel does not use itself.
const (
	insideTable  = 101 // all into insideDevice
	outsideTable = 102 // all into outsideDevice
	lanTable     = 103 // what is inside
)

// translate makes the host, whose namespace the calling thread is in, a NAT. It ends with [translator.stop].
func (h *Host) translate(n NAT) error {
	h.nat = &translator{box: natbox.New(n.public(h.spec), *n.Kind)}
	inMTU, outMTU := defaultMTU, defaultMTU // of what packets leave by
	for _, i := range h.spec.Interfaces {
		if i.Name == n.Out {
			inMTU = i.mtu()
		} else {
			outMTU = min(outMTU, i.mtu())
		}
	}
	if err := h.nat.attach(insideDevice, insideTable, inMTU, h.nat.box.PacketOut); err != nil {
		return fmt.Errorf("NAT: %w", err)
	}
	if err := h.nat.attach(outsideDevice, outsideTable, outMTU, h.nat.box.PacketIn); err != nil {
		return fmt.Errorf("NAT: %w", err)
	}
	if err := h.spec.divert(n); err != nil {
		return fmt.Errorf("NAT: %w", err)
	}
	return nil
}

// attach makes a TUN device, a table that leads into it, and a goroutine that translates what comes out of it, until stop.
func (t *translator) attach(name string, table, mtu int, act func([]byte, time.Time) natbox.Verdict) error {
	device, err := openTUN(name)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	t.devices = append(t.devices, device)
	// What comes back has the host's own address for source, which the kernel takes for a forgery unless it is told.
	if err := writeSysctl("net/ipv4/conf/"+name+"/accept_local", "1"); err != nil {
		return err
	}
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetMTU(link, mtu)
	}
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	if err == nil {
		all := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		err = netlink.RouteAdd(&netlink.Route{Dst: ipNet(all), LinkIndex: link.Attrs().Index, Table: table})
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	t.done.Go(func() { t.run(device, act) })
	return nil
}

// openTUN makes a TUN device for whole packets (Documentation/networking/tuntap.rst of Linux), which goes with the file.
func openTUN(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	request, err := unix.NewIfreq(name)
	if err == nil {
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err == nil {
		err = unix.SetNonblock(fd, true) // so that Close ends a Read
	}
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "/dev/net/tun"), nil
}

// run translates until the device is closed.
func (t *translator) run(device *os.File, act func([]byte, time.Time) natbox.Verdict) {
	buffer := make([]byte, 1<<16)
	for {
		n, err := device.Read(buffer)
		if err != nil {
			return
		}
		t.mu.Lock()
		verdict := act(buffer[:n], time.Now())
		t.mu.Unlock()
		if verdict == natbox.Dropped {
			continue
		}
		raiseTTL(buffer[:n])
		device.Write(buffer[:n]) //nolint:errcheck // lost, as packets are
	}
}

// raiseTTL undoes that the kernel forwards a packet twice. The box has checked that there is a header.
func raiseTTL(p []byte) {
	p[8]++
	sum := uint32(^binary.BigEndian.Uint16(p[10:])) + 1<<8 // RFC 1624: the TTL is the upper half of its word
	binary.BigEndian.PutUint16(p[10:], ^uint16(sum+sum>>16))
}

// RestartNAT makes a NAT with a Kind forget all its mappings, as a power failure does. Hosts without one are left alone.
func (h *Host) RestartNAT() {
	if h.nat == nil {
		return
	}
	h.nat.mu.Lock()
	defer h.nat.mu.Unlock()
	h.nat.box.Forget()
}

// stop ends the NAT. A nil translator has nothing to end.
func (t *translator) stop() {
	if t == nil {
		return
	}
	for _, d := range t.devices {
		d.Close() //nolint:errcheck // packets are lost or sent
	}
	t.done.Wait()
}

// divert makes the kernel route what passes between inside and outside into the devices. What comes from these meets none
// of the rules for interfaces, and is routed as if there were no NAT.
func (h HostSpec) divert(n NAT) error {
	public := ipNet(netip.PrefixFrom(n.public(h), 32))
	var first, then []*netlink.Rule
	for _, i := range h.Interfaces {
		if i.Name == n.Out {
			first = append(first, toPublic(i.Name, public, outsideTable)...)
			then = append(then, &netlink.Rule{IifName: i.Name, Type: unix.RTN_BLACKHOLE}) // for private addresses
			continue
		}
		first = append(first, toPublic(i.Name, public, insideTable)...)
		then = append(then, &netlink.Rule{IifName: i.Name, Table: lanTable}, &netlink.Rule{IifName: i.Name, Table: insideTable})
		if err := h.lanRoutes(i); err != nil {
			return err
		}
	}
	// The host's own addresses come behind its public one, which has to be translated first.
	local := &netlink.Rule{Table: unix.RT_TABLE_LOCAL}
	for i, r := range append(append(first, local), then...) {
		if err := addRule(r, 10+i); err != nil {
			return err
		}
	}
	was := netlink.NewRule()
	was.Family, was.Table, was.Priority = unix.AF_INET, unix.RT_TABLE_LOCAL, 0
	if err := netlink.RuleDel(was); err != nil {
		return fmt.Errorf("move the rule for local addresses: %w", err)
	}
	return nil
}

// toPublic are the rules for packets to the public address that come in by an interface. They name protocols because the
// kernel answers ARP requests only for an address that it would route to itself.
func toPublic(iface string, public *net.IPNet, table int) []*netlink.Rule {
	var rules []*netlink.Rule
	for _, p := range []natbox.Protocol{natbox.ICMP, natbox.TCP, natbox.UDP} {
		rules = append(rules, &netlink.Rule{IifName: iface, Dst: public, IPProto: int(p), Table: table})
	}
	return rules
}

func addRule(r *netlink.Rule, priority int) error {
	rule := netlink.NewRule()
	rule.Family, rule.Priority = unix.AF_INET, priority
	rule.IifName, rule.Dst, rule.IPProto, rule.Type = r.IifName, r.Dst, r.IPProto, r.Type
	if r.Table != 0 {
		rule.Table = r.Table
	}
	if err := netlink.RuleAdd(rule); err != nil {
		return fmt.Errorf("add routing rule %v: %w", rule, err)
	}
	return nil
}

// lanRoutes adds the routes by an interface towards the inside.
func (h HostSpec) lanRoutes(i Iface) error {
	link, err := netlink.LinkByName(i.Name)
	if err != nil {
		return err
	}
	var routes []*netlink.Route
	for _, a := range i.Addrs {
		if a.Addr().Is4() {
			routes = append(routes, &netlink.Route{Dst: ipNet(a.Masked()), Scope: netlink.SCOPE_LINK})
		}
	}
	for _, r := range h.Routes {
		if r.Dst.Addr().Is4() && onLink(i.Addrs, r.Via) {
			routes = append(routes, &netlink.Route{Dst: ipNet(r.Dst), Gw: r.Via.AsSlice()})
		}
	}
	for _, r := range routes {
		r.LinkIndex, r.Table = link.Attrs().Index, lanTable
		if err := netlink.RouteAdd(r); err != nil {
			return fmt.Errorf("route %v: %w", r.Dst, err)
		}
	}
	return nil
}
