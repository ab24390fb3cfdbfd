package command

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
)

// The files of the two ends of a tunnel look alike. meshd openvpn --import takes the file of the end that meshd replaces,
// and meshd vyos --import takes the file of the end that stays. The addresses of this host show a mix-up.

// interfaceAddresses returns the addresses of this host. After an error there are none, and no mix-up is found.
func interfaceAddresses() (own []netip.Addr) {
	list, _ := net.InterfaceAddrs()
	for _, a := range list {
		if p, err := netip.ParsePrefix(a.String()); err == nil && !p.Addr().IsLoopback() && !p.Addr().IsLinkLocalUnicast() {
			own = append(own, p.Addr())
		}
	}
	return own
}

// refuseFarEnd refuses the file of a tunnel whose peer has one of the addresses in own.
func refuseFarEnd(end *serverconf.Server, own []netip.Addr) inputerr.List {
	remote, _ := netip.ParseAddrPort(end.Tunnel.Remote) // a name shows nothing
	for _, peer := range []netip.Addr{end.Interface.Peer, remote.Addr()} {
		if slices.Contains(own, peer) {
			return inputerr.List{{
				Problem: fmt.Sprintf("this is the file of the other end: its peer %v is this host", peer),
				Fix:     "import the file with which OpenVPN runs on this host",
			}}
		}
	}
	return nil
}

// refuseOwnEnd returns an error if the router of an imported configuration has one of the addresses in own.
func refuseOwnEnd(config []byte, own []netip.Addr) error {
	c, err := conf.Parse("generated configuration", config)
	if err != nil {
		return err
	}
	for _, o := range c.OpenVPN {
		for _, router := range o.Tunnel.PeerAddrs() {
			if slices.Contains(own, router) {
				err := fmt.Errorf("this is the end of the tunnel that runs on this host, which has %v", router)
				return cli.Hint(err, "meshd openvpn --import replaces this end; meshd vyos --import takes the other end")
			}
		}
	}
	return nil
}
