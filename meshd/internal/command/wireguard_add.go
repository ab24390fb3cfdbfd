package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// addPeer is wireguard --add: it adds an entry to the configuration file of the daemon, and reloads that file.
func (w *wireguardCommand) addPeer(cmd *cobra.Command, name string) error {
	ctx := cmd.Context()
	client := w.paths.client()
	about, err := client.About(ctx)
	if err != nil {
		return err
	}
	if about.Embedded {
		return ctl.ErrEmbedded
	}
	file := cmp.Or(about.Config, defaultLocations().config)
	if given, _ := filepath.Abs(w.paths.config); w.paths.config != "" && given != file {
		return cli.Hint(fmt.Errorf("the daemon reads %s, and not %s", file, given), "leave out --config")
	}
	w.paths.config = about.Config
	c, err := w.paths.load()
	if err != nil {
		return err
	}
	if slices.ContainsFunc(c.WireGuard, func(p conf.WireGuard) bool { return p.Name == name }) {
		return cli.Hint(fmt.Errorf("%s has a peer %s already", file, name), "leave out --add to print its configuration")
	}
	policy, err := ctl.Policy.Do(ctx, client, ctl.None{})
	if err != nil {
		return err
	}
	address, err := w.peerAddress(ctx, c, policy)
	if err != nil {
		return err
	}
	if err := w.addEntry(ctx, file, w.entry(c, name, address)); err != nil {
		return err
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "added %s with the address %v to %s\n", name, address.Addr(), file)
	for _, rule := range core.RulesFor(policy, nil, []netip.Prefix{address}) {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning: the policy has a rule for that address:", rule)
	}
	return nil
}

// entry returns the YAML of a new peer. Peers on one port share a WireGuard interface, and so its MTU and the gateway's
// key. The new peer joins the first peer that is a phone or uses the default port, and repeats these settings from it.
// A phone is a peer with single addresses (Hosts) among its prefixes.
func (w *wireguardCommand) entry(c *conf.Config, name string, address netip.Prefix) string {
	text := fmt.Sprintf("{name: %q, prefixes: [%q]", name, address) + when(w.until != "", fmt.Sprintf(", until: %q", w.until))
	shared := func(p conf.WireGuard) bool { return len(p.Hosts()) > 0 || p.Port == conf.DefaultWireGuardPort }
	if i := slices.IndexFunc(c.WireGuard, shared); i >= 0 {
		p := c.WireGuard[i]
		text += when(p.Port != conf.DefaultWireGuardPort, fmt.Sprint(", port: ", p.Port))
		text += when(p.Tunnel.MTU != wireguard.DefaultMTU, fmt.Sprint(", mtu: ", p.Tunnel.MTU))
		text += when(p.Key != "", fmt.Sprintf(", key: %q", p.Key))
	}
	return text + "}"
}

// addEntry adds an entry to the configuration file, and has the daemon reload the file.
// If the reload fails, addEntry restores the previous text.
func (w *wireguardCommand) addEntry(ctx context.Context, file, entry string) error {
	before, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	after, err := conf.AddPeer(before, entry)
	if err != nil {
		return err
	}
	if _, err := conf.Parse("generated configuration", after); err != nil {
		return fmt.Errorf("the entry %s is invalid in %s; nothing was changed:\n%s", entry, file, withoutLines(err))
	}
	if err := outfile.Edit(file, before, after); err != nil {
		return err
	}
	if _, err := ctl.Reload.Do(ctx, w.paths.client(), ctl.None{}); err != nil {
		undoErr := outfile.Edit(file, after, before)
		_, _ = ctl.Reload.Do(context.WithoutCancel(ctx), w.paths.client(), ctl.None{}) // only clears the daemon's warning of the failed reload
		return errors.Join(fmt.Errorf("the peer was not added: %w", err), undoErr)
	}
	return nil
}

// peerAddress returns the address of --address, or else the next free address after that of another phone.
// A free address is granted to this gateway, and belongs to no other attachment. It is outside the LANs of this host,
// where any address may be in use. It also has no allow rule in the policy, whose access the new peer would inherit.
func (w *wireguardCommand) peerAddress(ctx context.Context, c *conf.Config, policy core.Policy) (netip.Prefix, error) {
	host := func(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }
	status, err := w.paths.client().Status(ctx)
	if err != nil {
		return netip.Prefix{}, err
	}
	local, err := net.InterfaceAddrs()
	if err != nil {
		return netip.Prefix{}, err
	}
	if addr, err := netip.ParseAddr(w.address); err == nil {
		return host(addr), checkPeerAddress(addr, local)
	}
	taken := attach.Desired{OpenVPN: c.OpenVPN, WireGuard: c.WireGuard}.Prefixes()
	for _, a := range local {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			taken = append(taken, p)
		}
	}
	for _, entry := range status.Self.Map { // the prefixes under which mapped LANs appear in the mesh
		taken = append(taken, entry.Mesh)
	}
	var phones []netip.Addr
	for _, p := range c.WireGuard {
		phones = append(phones, p.Hosts()...)
		for _, a := range p.Tunnel.PeerAddrs() {
			taken = append(taken, host(a))
		}
	}
	isFree := func(p netip.Prefix) bool {
		isGranted := slices.ContainsFunc(status.Self.Granted, p.Overlaps)
		isTaken := slices.ContainsFunc(taken, p.Overlaps)
		return isGranted && !isTaken && core.RulesFor(policy, nil, []netip.Prefix{p}) == nil
	}
	// Search upwards from each phone within its /24 or /120, and leave out the last address of that subnet.
	const hostBits = 8
	for _, phone := range phones {
		subnet := netip.PrefixFrom(phone, phone.BitLen()-hostBits)
		for a := phone.Next(); subnet.Contains(a.Next()); a = a.Next() {
			if p := host(a); isFree(p) {
				return p, nil
			}
		}
	}
	return netip.Prefix{}, cli.Hint(errors.New("this gateway has no subnet of phones with a free address"),
		"--address ADDRESS, with an unused address within "+joinPrefixes(status.Self.Granted))
}

// checkPeerAddress refuses the addresses of this host, and the network and broadcast addresses of its IPv4 subnets.
func checkPeerAddress(addr netip.Addr, local []net.Addr) error {
	for _, a := range local {
		p, err := netip.ParsePrefix(a.String())
		if err != nil || !p.Contains(addr) {
			continue
		}
		isFirstOrLast := !p.Contains(addr.Prev()) || !p.Contains(addr.Next())
		reserved := addr.Is4() && p.Bits() < 31 && isFirstOrLast // a /31 or /32 has no network or broadcast address
		if addr == p.Addr() || reserved {
			return cli.Hint(fmt.Errorf("--address %v is not free, because this host has %v", addr, p), "give an unused address")
		}
	}
	return nil
}
