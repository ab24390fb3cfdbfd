package wgpeer

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// Options are what the file does not say.
type Options struct {
	File     string         // its name
	Prefixes []netip.Prefix // behind the only peer, in place of its AllowedIPs
}

// Imported is the configuration that a file became.
type Imported struct {
	Config []byte
	Keys   []KeyFile     // that Config names
	Notes  inputerr.List // lines that change nothing in the tunnel
}

// KeyFile is a file with a secret. It does not print it.
type KeyFile struct {
	Name string
	key  wireguard.Secret
}

// Data is the content.
func (k KeyFile) Data() []byte { return []byte(k.key.Reveal() + "\n") }

// Import turns the file of this machine's WireGuard into the list wireguard of a
// configuration. The error is an inputerr.List.
func Import(text string, o Options) (*Imported, error) {
	f := read(text)
	if len(o.Prefixes) > 0 && len(f.peers) > 1 {
		f.faults = append(f.faults, inputerr.At(0, "the file has more than one peer", "--prefix needs a file with one peer; edit \"prefixes:\" in the result instead"))
	}
	if f.key.IsZero() && f.line > 0 && len(f.faults) == 0 {
		f.notes = append(f.notes, inputerr.At(f.line, "there is no PrivateKey", "meshd makes one, and the peers need its public key: meshd wireguard NAME"))
	}
	im := &Imported{Notes: f.notes}
	base := keyBase(o.File)
	var b strings.Builder
	fmt.Fprintf(&b, "# Imported from %s. Stop the old WireGuard interface first: systemctl disable --now wg-quick@%s\n", oneLine(o.File), base)
	b.WriteString("wireguard:\n")
	if !f.key.IsZero() {
		im.Keys = append(im.Keys, KeyFile{base + ".key", f.key})
	}
	names := map[string]bool{"list": true} // "meshd wireguard list" could not print that peer
	for i, p := range f.peers {
		first := cmp.Or(p.comment.name, fmt.Sprintf("%.20s-peer%d", base, i+1))
		name := first
		for n := i + 1; names[strings.ToLower(name)]; n++ {
			name = fmt.Sprintf("%.24s-%d", first, n)
		}
		names[strings.ToLower(name)] = true
		if text := p.comment.text; text != "" && !sameLetters(text, name) {
			im.Notes = append(im.Notes, inputerr.At(
				p.line, fmt.Sprintf("the peer %q is imported as %s", short(text), name),
				fmt.Sprintf(`names are unique, and have up to %d ASCII letters, digits, ".", "_" or "-"; edit "name:" in the result to choose another`, maxName),
			))
		}
		f.write(&b, im, p, name, base, o.Prefixes)
	}
	im.Notes = append(im.Notes, f.losses()...)
	if len(f.faults) > 0 {
		slices.SortStableFunc(f.faults, func(a, b inputerr.Error) int { return a.Line - b.Line })
		return im, f.faults
	}
	im.Config = []byte(b.String())
	return im, nil
}

// losses returns notes on what works with wg-quick and not with the imported configuration.
func (f *file) losses() (notes inputerr.List) {
	kept, devices := make(map[netip.Addr]bool), false
	for _, p := range f.peers {
		behind, tunnel := f.splitAllowedIPs(p)
		for _, far := range tunnel {
			kept[f.localFor(far)] = true
		}
		devices = devices || !slices.ContainsFunc(behind, func(p netip.Prefix) bool { return !p.IsSingleIP() })
	}
	for i, own := range f.addresses {
		if !kept[own.Addr()] {
			notes = append(notes, inputerr.At(
				f.addressLines[i], fmt.Sprintf("Address %v is not imported, because the file does not show a peer's address in that network", own),
				fmt.Sprintf(`if peers use it, as next hop or DNS server, add "tunnel: {local%[1]s: %[2]v, peer%[1]s: ADDRESS}" to an entry`, familySuffix(own.Addr()), own.Addr()),
			))
		}
	}
	if devices && !f.masquerades { // the host's firewall may do it, as with PiVPN
		notes = append(notes, inputerr.At(0, "a full tunnel needs an exit", noInternet))
	}
	return notes
}

// write adds an entry.
func (f *file) write(b *strings.Builder, im *Imported, p *filePeer, name, base string, given []netip.Prefix) {
	line := func(key, format string, args ...any) { fmt.Fprintf(b, "    "+key+": "+format+"\n", args...) }
	if strings.EqualFold(name, "null") { // a word of YAML
		fmt.Fprintf(b, "  - name: %q\n", name)
	} else {
		fmt.Fprintf(b, "  - name: %s\n", name)
	}
	line("publicKey", "%s", p.key)
	if !p.psk.IsZero() {
		file := KeyFile{base + "-" + name + ".psk", p.psk}
		im.Keys = append(im.Keys, file)
		line("presharedKey", "%s", file.Name)
	}
	if p.endpoint != "" {
		line("endpoint", "%q", p.endpoint)
	}
	if p.keepalive > 0 {
		line("keepalive", "%ds", p.keepalive)
	}
	if f.port != 0 {
		line("port", "%d", f.port)
	}
	if !f.key.IsZero() {
		line("key", "%s.key", base)
	}
	behind, tunnel := f.splitAllowedIPs(p)
	if len(given) > 0 {
		behind = given
	}
	if words := f.tunnel(tunnel); len(words) > 0 {
		line("tunnel", "{%s}", strings.Join(words, ", "))
	}
	if f.mtu != 0 {
		line("mtu", "%d", f.mtu)
	}
	switch {
	case len(f.faults) > 0: // what is missing may be what is wrong
	case len(behind) == 0:
		f.faults = append(f.faults, inputerr.At(p.line, name+" has no AllowedIPs", "--prefix CIDR with what is behind it"))
	case slices.ContainsFunc(behind, func(p netip.Prefix) bool { return p.Bits() == 0 }):
		f.faults = append(f.faults, inputerr.At(p.line, "everything is behind "+name+" (AllowedIPs = 0.0.0.0/0 or ::/0), but only a gateway of the mesh can be an exit", "--prefix CIDR with what really is behind it"))
	}
	words := make([]string, len(behind))
	for i, prefix := range behind {
		words[i] = fmt.Sprintf("%q", prefix)
	}
	line("prefixes", "[%s]", strings.Join(words, ", "))
}

// splitAllowedIPs separates the networks behind a peer from its tunnel addresses, one of each family at most. For a
// peer without such networks, its addresses are what the mesh routes to.
func (f *file) splitAllowedIPs(p *filePeer) (behind []netip.Prefix, tunnel []netip.Addr) {
	var inside, outside []netip.Addr
	for _, a := range p.allowed {
		if far := f.farEnd(a); far.IsValid() {
			inside = append(inside, far)
			continue
		}
		if behind = append(behind, a); a.IsSingleIP() { // the only choice if Address has no prefix length
			outside = append(outside, a.Addr())
		}
	}
	if len(behind) == 0 {
		for _, a := range inside {
			behind = append(behind, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	for _, six := range []bool{false, true} {
		far := first(slices.Concat(inside, outside), six)
		if local := f.localFor(far); far.IsValid() && local.IsValid() && local != far {
			tunnel = append(tunnel, far)
		}
	}
	return behind, tunnel
}

// farEnd returns the peer's address if allowed is a host in a network of this machine, or such a network with two hosts.
func (f *file) farEnd(allowed netip.Prefix) netip.Addr {
	for _, own := range f.addresses {
		low, hostBits := own.Masked().Addr(), own.Addr().BitLen()-own.Bits()
		if hostBits == 2 {
			low = low.Next() // after the network's address
		}
		switch {
		case allowed.IsSingleIP() && own.Contains(allowed.Addr()):
			return allowed.Addr()
		case allowed != own.Masked() || hostBits > 2:
		case own.Addr() == low:
			return low.Next()
		default:
			return low
		}
	}
	return netip.Addr{}
}

// localFor returns the address of this machine in the network of far, or else its first one of that family.
func (f *file) localFor(far netip.Addr) (local netip.Addr) {
	for _, own := range f.addresses {
		if own.Contains(far) {
			return own.Addr()
		}
		if !local.IsValid() && own.Addr().Is6() == far.Is6() {
			local = own.Addr()
		}
	}
	return local
}

// tunnel returns the addresses of both ends, as the configuration has them.
func (f *file) tunnel(peer []netip.Addr) (words []string) {
	for _, far := range peer {
		words = append(words, fmt.Sprintf("local%[1]s: %[2]q, peer%[1]s: %[3]q", familySuffix(far), f.localFor(far), far))
	}
	return words
}

func familySuffix(a netip.Addr) string {
	if a.Is6() {
		return "6"
	}
	return ""
}

// keyBase is the name of the interface that a file is for.
func keyBase(name string) string {
	name = name[strings.LastIndexAny(name, `/\`)+1:]
	name = strings.TrimSuffix(strings.TrimSuffix(name, ".txt"), ".conf")
	if name = label(strings.ReplaceAll(name, " ", "")); name == "" {
		return "wg0"
	}
	return name
}

// oneLine keeps a name within its comment.
func oneLine(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f || r == 0x85 || r == 0x2028 || r == 0x2029 {
			return '?'
		}
		return r
	}, s)
}
