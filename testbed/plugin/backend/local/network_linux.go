package local

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// The network of a run is a router in a namespace of its own, with one veth pair to each pod and no link to the host.
// Each pod thus has only one neighbour. On a bridge, the pods would soon exceed the machine's limit of ARP entries.

// routerAddress is the default gateway of all pods.
var routerAddress = netip.MustParseAddr("10.244.255.254")

// podAddress returns the address of the pod with a number from 0: 10.244.0.1 to 10.244.0.250, then 10.244.1.1, and so on.
// The address is private (RFC 1918), because some programs advertise only private addresses.
func podAddress(number int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 244, byte(number / 250), byte(1 + number%250)})
}

// newNamespace mounts a new network namespace at a file, sets sysctls, and calls configure in it.
// The mount keeps the namespace alive without a process, and lets other threads join the namespace.
func newNamespace(file string, sysctls map[string]string, configure func() error) error {
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, nil, 0o644)); err != nil {
		return err
	}
	return container.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("create a network namespace: %w", err)
		}
		if err := unix.Mount("/proc/thread-self/ns/net", file, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mount a network namespace: %w", err)
		}
		for _, name := range slices.Sorted(maps.Keys(sysctls)) {
			if err := setSysctl(name, sysctls[name]); err != nil {
				return err
			}
		}
		if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}); err != nil {
			return fmt.Errorf("set lo up: %w", err)
		}
		return configure()
	})
}

// setSysctl sets a sysctl of the calling thread's network namespace.
func setSysctl(name, value string) error {
	f, err := os.OpenFile("/proc/sys/"+strings.ReplaceAll(name, ".", "/"), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString(value)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		return cli.Hint(fmt.Errorf("set the sysctl %s to %.40q: %w", name, value, err),
			"correct its value, or remove a sysctl that this kernel has only for the whole machine")
	}
	return nil
}

// addDefaultRoute adds the route through the router, with a TCP congestion control algorithm, which may be empty.
// The algorithm is set on the route because a route takes every algorithm of the kernel (congctl in ip-route(8)).
// The sysctl of a namespace takes only the algorithms in the host's tcp_allowed_congestion_control.
func addDefaultRoute(link int, algorithm string) error {
	err := netlink.RouteAdd(&netlink.Route{LinkIndex: link, Gw: routerAddress.AsSlice(), Flags: int(netlink.FLAG_ONLINK), Congctl: algorithm})
	if algorithm != "" && errors.Is(err, unix.EINVAL) {
		available, _ := os.ReadFile("/proc/sys/net/ipv4/tcp_available_congestion_control") // only for the hint
		return cli.Hint(fmt.Errorf("the kernel has no TCP congestion control %s", algorithm),
			fmt.Sprintf("load it with sudo modprobe tcp_%s, or set spec.tcp.congestionControl to one of: %s", algorithm, bytes.TrimSpace(available)))
	}
	return err
}

func newRouter(file string) error {
	return newNamespace(file, map[string]string{"net.ipv4.ip_forward": "1"}, func() error { return nil })
}

// maxSegments returns the most segments of a GSO packet, or 0 for the kernel's default. sendBuffer is the value of the
// sysctl tcp_wmem, and may be empty.
//
// TCP checks the send buffer only before it begins a packet of up to 64 KiB, so the data in flight can exceed the buffer
// by that packet. With a buffer below 1 MiB, maxSegments therefore limits a packet to a 16th of the buffer.
func maxSegments(sendBuffer string) uint32 {
	const packetsInBuffer, segmentSize, offloadSize = 16, 1500, 64 << 10
	var least, initial, largest uint32
	if _, err := fmt.Sscan(sendBuffer, &least, &initial, &largest); err != nil || largest >= packetsInBuffer*offloadSize {
		return 0
	}
	return max(1, largest/packetsInBuffer/segmentSize)
}

// connect creates the network namespace of a pod at file, and a veth pair to the router.
// router is the file of the router's namespace, and own has the sysctls of the pod.
func connect(file, router string, address netip.Addr, own map[string]string) error {
	routerNamespace, err := os.Open(router)
	if err != nil {
		return err
	}
	defer routerNamespace.Close()
	port := fmt.Sprintf("veth%x", address.AsSlice()) // the router's end of the pair
	// As in containerd 2, every user may bind low ports and send echo requests.
	sysctls := map[string]string{"net.ipv4.ip_unprivileged_port_start": "0",
		"net.ipv4.ping_group_range": fmt.Sprint(os.Getegid(), os.Getegid())}
	maps.Copy(sysctls, own)
	delete(sysctls, manifest.CongestionControl) // addDefaultRoute sets the algorithm
	err = newNamespace(file, sysctls, func() error {
		attributes := netlink.NewLinkAttrs()
		attributes.Name = "eth0"
		attributes.GSOMaxSegs = maxSegments(own[manifest.SendBuffer])
		veth := netlink.NewVeth(attributes)
		veth.PeerName = port
		veth.PeerNamespace = netlink.NsFd(routerNamespace.Fd())
		if err := netlink.LinkAdd(veth); err != nil {
			return fmt.Errorf("add a veth pair (needs the kernel module veth): %w", err)
		}
		return errors.Join(
			netlink.LinkSetUp(veth),
			netlink.AddrAdd(veth, &netlink.Addr{IPNet: netlink.NewIPNet(address.AsSlice())}),
			addDefaultRoute(veth.Index, own[manifest.CongestionControl]),
		)
	})
	if err != nil {
		return err
	}
	// Configure the router's end. The point-to-point address also gives the router its route to the pod.
	return container.OnThread(func() error {
		link, err := netlink.LinkByName(port)
		if err != nil {
			return err
		}
		pointToPoint := &netlink.Addr{IPNet: netlink.NewIPNet(routerAddress.AsSlice()), Peer: netlink.NewIPNet(address.AsSlice())}
		return errors.Join(netlink.AddrAdd(link, pointToPoint), netlink.LinkSetUp(link))
	}, router)
}

// hosts returns /etc/hosts, with the names that a cluster's DNS would have (Kubernetes: DNS for Services and Pods).
// A Service has no address of its own here: its name has the addresses of all pods that it selects.
func hosts(pods []*pod, services []object[serviceSpec]) []byte {
	text := []byte("127.0.0.1 localhost\n::1 localhost\n")
	qualified := func(name string) string {
		return fmt.Sprintf("%s.%s.svc.cluster.local %[1]s.%[2]s.svc %[1]s.%[2]s %[1]s", name, Target.Namespace)
	}
	for _, p := range pods {
		names := p.hostname
		if subdomain := p.workload.Spec.Subdomain; subdomain != "" {
			names = qualified(p.hostname+"."+subdomain) + " " + names
		}
		text = fmt.Appendln(text, p.fixed.Status.PodIP, names)
		for _, s := range services {
			if s.Spec.selects(p.fixed.Metadata.Labels) {
				text = fmt.Appendln(text, p.fixed.Status.PodIP, qualified(s.Metadata.Name))
			}
		}
	}
	return text
}
