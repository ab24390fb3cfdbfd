package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/mdp/qrterminal/v3"
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/wgpeer"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// The remote end is the side of a plain WireGuard tunnel on the phone, laptop or router. meshd derives its configuration
// from the peer's entry in meshd.yaml, so that both ends match.

// printRemote prints the configuration for the remote end of the peer name, as text or as a QR code.
func (w *wireguardCommand) printRemote(cmd *cobra.Command, name string) error {
	c, err := w.paths.load()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(c.WireGuard, func(p conf.WireGuard) bool { return p.Name == name })
	if i < 0 {
		return unknownPeer(c, name)
	}
	o, err := w.remote(cmd.Context(), c, &c.WireGuard[i])
	if err != nil {
		return err
	}
	if w.qr && o.Key.IsZero() {
		return cli.Hint(fmt.Errorf("the private key of %s is not stored on this gateway", name), "remove \"publicKey:\" from its entry, so that meshd generates a key pair; or enter the key on the phone")
	}
	text, err := o.Print(wgpeer.Format(w.format))
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if w.qr {
		return drawQR(cmd.OutOrStdout(), text)
	}
	fmt.Fprint(cmd.OutOrStdout(), text)
	return nil
}

func unknownPeer(c *conf.Config, name string) error {
	err := fmt.Errorf("%s has no peer %s in \"wireguard:\"", configName(c), name)
	if len(c.WireGuard) == 0 {
		return cli.Hint(err, "docs/wireguard.md says how to attach one; meshd wireguard --import FILE converts an existing wg-quick file")
	}
	names := make([]string, len(c.WireGuard))
	for i, p := range c.WireGuard {
		names[i] = p.Name
	}
	return cli.Hint(err, "it has "+strings.Join(names, ", "))
}

// remote gathers the settings for the remote end of the peer p: addresses, keys, the gateway's endpoint, routes and DNS server.
func (w *wireguardCommand) remote(ctx context.Context, c *conf.Config, p *conf.WireGuard) (*wgpeer.Remote, error) {
	o := &wgpeer.Remote{
		Name: p.Name, Interface: w.interfaceName(), HasPSK: !p.Keys.Preshared.IsZero(), MTU: p.Tunnel.MTU, Port: p.Port,
		Addresses: p.Tunnel.PeerAddrs(), GatewayAddresses: p.Tunnel.LocalAddrs(), Prefixes: w.prefixes,
	}
	// Without tunnel addresses in the entry, the single addresses among the peer's prefixes are its own, as for a phone.
	if len(o.Addresses) == 0 {
		o.Addresses = p.Hosts()
	}
	if len(o.Addresses) == 0 {
		return nil, cli.Hint(fmt.Errorf("%s has no address inside the tunnel", p.Name), "add \"tunnel: {local: 10.90.0.1, peer: 10.90.0.2}\" to its entry, with unused addresses")
	}
	switch w.pair {
	case "preferred":
		o.Rank = wgpeer.Preferred
	case "standby":
		o.Rank = wgpeer.Standby
	}
	if p.Endpoint != "" { // the gateway connects to the peer, so the peer must listen on that port
		if _, port, err := core.ParseHostPort(p.Endpoint); err == nil {
			o.Listen = port
		} else if addr, err := netip.ParseAddrPort(p.Endpoint); err == nil {
			o.Listen = addr.Port()
		}
	}
	if err := w.fillKeys(ctx, c, p, o); err != nil {
		return nil, err
	}
	o.Gateway = w.gatewayAddress(ctx, c)
	if o.Gateway == "" && o.Listen == 0 { // neither end could connect to the other
		return nil, cli.Hint(errors.New("the address at which the peer reaches this gateway is unknown"), "--gateway ADDRESS, or \"endpoints:\" in the configuration")
	}
	// Without --prefix or --exit, the peer routes the prefixes of the mesh, except for the networks behind the peer itself.
	if o.Prefixes == nil && !w.exit {
		var err error
		o.Prefixes, err = prefixesFor(ctx, &w.paths, configuredPeers(c), func(prefix netip.Prefix) bool {
			return slices.ContainsFunc(p.Prefixes, func(own netip.Prefix) bool { return core.TakesFrom(own, prefix) })
		})
		if err != nil {
			return nil, err
		}
	}
	return o, w.completeDevice(ctx, c, p, o) // adds the routes and the DNS server of a phone or laptop
}

// interfaceName returns the name of the interface on the peer: the value of --interface, or a default for the peer's software.
func (w *wireguardCommand) interfaceName() string {
	name := "planetmesh"
	switch {
	case strings.HasPrefix(w.format, "vyos") && w.pair == "standby":
		name = "wg2"
	case strings.HasPrefix(w.format, "vyos"):
		name = "wg1"
	case w.pair == "standby":
		name = "planetmesh2"
	}
	return cmp.Or(w.device, name)
}

// gatewayAddress returns the address at which the peer reaches this gateway, or "" if none is known. It takes --gateway,
// or else the first configured endpoint, or else an endpoint that the daemon has discovered, preferably a public one.
func (w *wireguardCommand) gatewayAddress(ctx context.Context, c *conf.Config) string {
	switch {
	case w.gateway != "":
		return w.gateway
	case len(c.Endpoints) > 0:
		return c.Endpoints[0].Addr().String()
	case len(c.EndpointNames) > 0:
		host, _, _ := strings.Cut(c.EndpointNames[0], ":")
		return host
	}
	status, err := w.paths.client().Status(ctx)
	if err != nil || len(status.Self.Endpoints) == 0 {
		return ""
	}
	i := slices.IndexFunc(status.Self.Endpoints, func(a netip.AddrPort) bool { return !a.Addr().IsPrivate() && a.Addr().IsGlobalUnicast() })
	return status.Self.Endpoints[max(i, 0)].Addr().String()
}

// maxQR is how many bytes a QR code of version 25 has room for at level L
// (ISO/IEC 18004, table 7). It is 125 columns wide, as much as terminals have.
const maxQR = 1273

// drawQR draws a file without its comments, which would make the code larger.
func drawQR(out io.Writer, text string) error {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "#") {
			b.WriteString(line)
		}
	}
	if b.Len() > maxQR {
		return cli.Hint(fmt.Errorf("%d bytes are too many for a QR code that a phone can read", b.Len()), "--prefix CIDR with a few summary prefixes, or copy the file to the phone")
	}
	qrterminal.GenerateHalfBlock(b.String(), qrterminal.L, out)
	return nil
}
