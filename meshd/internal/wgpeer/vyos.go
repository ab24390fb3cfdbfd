package wgpeer

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// Distances of the static routes of two tunnels, as with those of OpenVPN.
const (
	preferredDistance = 1
	standbyDistance   = 10
)

// vyos writes commands for configuration mode. They are those of
// docs/configuration/interfaces/wireguard.rst of each version: 1.3 has its keys in
// files, and calls the public one pubkey.
func (o *Remote) vyos(p *printer, f Format) error {
	old := f == VyOS13
	gateway, err := netip.ParseAddr(o.Gateway)
	if err != nil && o.Gateway != "" {
		return fmt.Errorf("vyos takes the gateway's address, and not a name such as %s", o.Gateway)
	}
	if old && !o.Key.IsZero() {
		return fmt.Errorf("vyos 1.3 makes the keys itself: on the router, generate wireguard named-keypairs %s, and what show wireguard keypairs pubkey %s prints is \"publicKey:\" of %s", o.Interface, o.Interface, o.Name)
	}
	key, psk := o.secrets()
	set := func(path, value string) { p.line("set %s '%s'", path, value) }
	base := "interfaces wireguard " + o.Interface

	p.note("VyOS %s, the router's end of %s.", strings.TrimPrefix(string(f), "vyos-"), o.Name)
	p.note("To be pasted in configuration mode (configure); then: compare, commit-confirm 10, confirm, save.")
	switch {
	case old:
		p.note("The router's key: run generate wireguard named-keypairs %s", o.Interface)
		p.note("Its public key, for publicKey at the gateway: run show wireguard keypairs pubkey %s", o.Interface)
		set(base+" private-key", o.Interface)
	case o.Key.IsZero():
		p.note("The router's key, and its public key for publicKey at the gateway:")
		p.note("  run generate pki wireguard key-pair install interface %s", o.Interface)
	default:
		set(base+" private-key", key)
	}
	set(base+" description", "meshd "+o.Name)
	for _, a := range singles(o.Addresses) {
		set(base+" address", a)
	}
	if o.Listen != 0 {
		set(base+" port", fmt.Sprint(o.Listen))
	}
	if o.MTU != 0 && o.MTU != wireguard.DefaultMTU {
		set(base+" mtu", fmt.Sprint(o.MTU))
	}
	peer, public := base+" peer planetmesh", "public-key"
	if old {
		public = "pubkey"
	}
	set(peer+" "+public, o.PublicKey.String())
	if o.HasPSK {
		if o.Preshared.IsZero() {
			p.note("The preshared key is not shown; --show-key prints it in place of %s.", hiddenPSK)
		}
		set(peer+" preshared-key", psk)
	}
	if o.Gateway != "" {
		set(peer+" address", gateway.String())
		set(peer+" port", fmt.Sprint(o.Port))
	}
	for _, a := range o.allowed() {
		set(peer+" allowed-ips", a)
	}
	set(peer+" persistent-keepalive", fmt.Sprint(keepalive))
	p.note("Routes to the mesh.")
	for _, a := range o.Far {
		p.line("set %s", vyosRoute(old, netip.PrefixFrom(a, a.BitLen()), o.Interface))
	}
	for _, prefix := range o.Prefixes {
		route := vyosRoute(old, prefix, o.Interface)
		switch o.Rank {
		case Alone:
			p.line("set %s", route)
		case Preferred:
			set(route+" distance", fmt.Sprint(preferredDistance))
		case Standby:
			set(route+" distance", fmt.Sprint(standbyDistance))
		}
	}
	if o.Rank != Alone {
		p.note("Static routes stay on a dead tunnel. meshd wireguard --check-script prints a script that tests both and moves them.")
	}
	return nil
}

func vyosRoute(old bool, prefix netip.Prefix, device string) string {
	six := ""
	if prefix.Addr().Is6() {
		six = "6"
	}
	if old {
		return fmt.Sprintf("protocols static interface-route%s %v next-hop-interface %s", six, prefix, device)
	}
	return fmt.Sprintf("protocols static route%s %v interface %s", six, prefix, device)
}
