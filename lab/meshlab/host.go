package meshlab

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// AddHost adds a host and its networks to a topology. Each interface is "NETWORK NAME ADDRESS...". A host with a single
// interface has the first address of its network as its router. The result is valid until the next host is added.
func AddHost(t *netlab.Topology, name string, interfaces ...string) *netlab.HostSpec {
	host := netlab.HostSpec{Name: name}
	for _, text := range interfaces {
		words := strings.SplitN(text, " ", 3)
		iface := plug(words[0], words[1], prefixes(words[2])...)
		network := netlab.Net{Name: iface.Net}
		for _, address := range iface.Addrs {
			network.Prefixes = append(network.Prefixes, address.Masked())
			if len(interfaces) == 1 {
				host.Gateways = append(host.Gateways, address.Masked().Addr().Next())
			}
		}
		if !slices.ContainsFunc(t.Nets, func(other netlab.Net) bool { return other.Name == network.Name }) {
			t.Nets = append(t.Nets, network)
		}
		host.Interfaces = append(host.Interfaces, iface)
	}
	t.Hosts = append(t.Hosts, host)
	return t.Host(name)
}

// SetResolvConf gives a host its own /etc/resolv.conf.
func (l *Lab) SetResolvConf(ctx context.Context, host, text string) error {
	if err := l.world.Host(host).WriteFile("resolv.conf", []byte(text), 0o644); err != nil {
		return err
	}
	// Mounts and /run are the host's own. /etc/resolv.conf may be a link into /run.
	return l.Shell(ctx, host, `f=$(readlink -m /etc/resolv.conf); case $f in /run/*) install -D /dev/null "$f";; esac; mount --bind resolv.conf "$f"`)
}

// ResetCounter returns the packets of a named nftables counter, and sets the counter to zero.
func (l *Lab) ResetCounter(ctx context.Context, host, counter string) (packets int, err error) {
	text, err := l.world.Host(host).Run(ctx, "nft", "reset counter "+counter)
	if err != nil {
		return 0, err
	}
	_, values, _ := strings.Cut(text, "packets ")
	_, err = fmt.Sscan(values, &packets)
	return packets, err
}
