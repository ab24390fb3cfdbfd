package wgpeer

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// Remote is the configuration of the remote end of a tunnel.
type Remote struct {
	Name      string           // of the peer, as the gateway calls it
	Interface string           // on the other end
	Key       wireguard.Secret // of the other end; zero: it is not here, or not to be shown
	Preshared wireguard.Secret // zero under the same conditions
	HasPSK    bool             // there is a preshared key
	Addresses []netip.Addr     // of the other end inside the tunnel; at least one
	Listen    uint16           // port that the gateway connects to; 0: it does not connect
	MTU       int              // of the tunnel
	Gateway   string           // address or name of the gateway
	Port      uint16           // of the gateway
	PublicKey wireguard.PublicKey
	Far       []netip.Addr   // of the gateway inside the tunnel
	Prefixes  []netip.Prefix // of the mesh
	Rank      Rank
	DNS       netip.Addr // the DNS server of a phone or laptop; zero: none
}

// Rank is the place of a tunnel among those of one router to two gateways.
type Rank int

// The ranks.
const (
	Alone Rank = iota
	Preferred
	Standby
)

// Format is a configuration format.
type Format string

// The formats.
const (
	Quick    Format = "wg-quick"
	VyOS13   Format = "vyos-1.3"
	VyOS14   Format = "vyos-1.4"
	VyOS15   Format = "vyos-1.5"
	RouterOS Format = "routeros"
	OPNsense Format = "opnsense"
)

// Formats are all formats.
var Formats = []Format{Quick, VyOS13, VyOS14, VyOS15, RouterOS, OPNsense}

// keepalive is how often the other end sends at least: the value that wg(8) recommends
// for peers behind NAT, and how the gateway sees that it is up.
const keepalive = 25

// hidden is the placeholder for a key that is not shown.
const hidden = "PRIVATE-KEY"

// hiddenPSK is the placeholder for the preshared key.
const hiddenPSK = "PRESHARED-KEY"

// Print returns the configuration in a format. Lines that begin with "#" are comments.
func (o *Remote) Print(f Format) (string, error) {
	if len(o.Addresses) == 0 {
		return "", errors.New("no address inside the tunnel")
	}
	if o.Rank != Alone && o.far4() == (netip.Addr{}) {
		return "", errors.New("two tunnels of one router need IPv4 addresses at both ends, for the health check")
	}
	b := new(printer)
	switch f {
	case Quick:
		o.quick(b)
	case VyOS13, VyOS14, VyOS15:
		if err := o.vyos(b, f); err != nil {
			return "", err
		}
	case RouterOS:
		o.routerOS(b)
	case OPNsense:
		o.opnsense(b)
	default:
		return "", fmt.Errorf("no format %q", f)
	}
	return b.String(), nil
}

// printer writes lines.
type printer struct{ strings.Builder }

func (p *printer) line(format string, args ...any) { fmt.Fprintf(p, format+"\n", args...) }
func (p *printer) note(format string, args ...any) { fmt.Fprintf(p, "# "+format+"\n", args...) }

// far4 is the gateway's IPv4 address inside, if there is one.
func (o *Remote) far4() netip.Addr { return first(o.Far, false) }

// first is the first address of a family, or none.
func first(list []netip.Addr, six bool) netip.Addr {
	i := slices.IndexFunc(list, func(a netip.Addr) bool { return a.Is6() == six })
	if i < 0 {
		return netip.Addr{}
	}
	return list[i]
}

// allowed is all that the other end sends through the tunnel.
func (o *Remote) allowed() []string {
	var out []string
	for _, a := range o.Far {
		out = append(out, single(a))
	}
	if o.DNS.IsValid() && !slices.Contains(o.Far, o.DNS) && !slices.ContainsFunc(o.Prefixes, func(p netip.Prefix) bool { return p.Contains(o.DNS) }) {
		out = append(out, single(o.DNS))
	}
	for _, p := range o.Prefixes {
		out = append(out, p.String())
	}
	return out
}

func single(a netip.Addr) string { return netip.PrefixFrom(a, a.BitLen()).String() }

func singles(list []netip.Addr) []string {
	out := make([]string, len(list))
	for i, a := range list {
		out[i] = single(a)
	}
	return out
}

// endpoint is where the gateway is.
func (o *Remote) endpoint() string {
	if addr, err := netip.ParseAddr(o.Gateway); err == nil {
		return netip.AddrPortFrom(addr, o.Port).String()
	}
	return fmt.Sprintf("%s:%d", o.Gateway, o.Port)
}

// secrets are the keys as they are printed.
func (o *Remote) secrets() (key, psk string) {
	key, psk = hidden, hiddenPSK
	if !o.Key.IsZero() {
		key = o.Key.Reveal()
	}
	if !o.Preshared.IsZero() {
		psk = o.Preshared.Reveal()
	}
	return key, psk
}
