package local

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/testbed/container"
)

// The network of a run is a router in a namespace of its own, with one veth pair to each pod and no link to the host.
// A pod has one neighbour; on a bridge, the pods would soon exceed the machine's limit of ARP entries.

// routerAddress is the default gateway of all pods.
var routerAddress = netip.MustParseAddr("10.244.255.254")

// podAddress returns the address of the pod with a number from 0. It is private, because some programs advertise no others.
func podAddress(number int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 244, byte(number / 250), byte(1 + number%250)})
}

// newNamespace mounts a new network namespace at a file, sets sysctls below net.ipv4, and calls configure in it.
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
		for name, value := range sysctls {
			if err := os.WriteFile("/proc/sys/net/ipv4/"+name, []byte(value), 0); err != nil {
				return err
			}
		}
		if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}); err != nil {
			return fmt.Errorf("set lo up: %w", err)
		}
		return configure()
	})
}

func newRouter(file string) error {
	return newNamespace(file, map[string]string{"ip_forward": "1"}, func() error { return nil })
}

// connect creates the network namespace of a pod, and its link to the router.
func connect(file, router string, address netip.Addr) error {
	routerNamespace, err := os.Open(router)
	if err != nil {
		return err
	}
	defer routerNamespace.Close()
	port := fmt.Sprintf("veth%x", address.AsSlice())
	// As in containerd 2, every user may bind low ports and send echo requests.
	sysctls := map[string]string{"ip_unprivileged_port_start": "0", "ping_group_range": fmt.Sprint(os.Getegid(), os.Getegid())}
	err = newNamespace(file, sysctls, func() error {
		attributes := netlink.NewLinkAttrs()
		attributes.Name = "eth0"
		veth := netlink.NewVeth(attributes)
		veth.PeerName = port
		veth.PeerNamespace = netlink.NsFd(routerNamespace.Fd())
		if err := netlink.LinkAdd(veth); err != nil {
			return fmt.Errorf("add a veth pair (needs the kernel module veth): %w", err)
		}
		return errors.Join(
			netlink.LinkSetUp(veth),
			netlink.AddrAdd(veth, &netlink.Addr{IPNet: netlink.NewIPNet(address.AsSlice())}),
			netlink.RouteAdd(&netlink.Route{LinkIndex: veth.Index, Gw: routerAddress.AsSlice(), Flags: int(netlink.FLAG_ONLINK)}),
		)
	})
	if err != nil {
		return err
	}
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
