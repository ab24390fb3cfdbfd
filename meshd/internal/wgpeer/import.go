package wgpeer

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// Options are the inputs of Import besides the text of the file.
type Options struct {
	File     string         // the name of the file, from which the names of the key files are derived
	Prefixes []netip.Prefix // the networks behind the file's only peer; they replace its AllowedIPs
}

// Imported is the result of Import.
type Imported struct {
	Config []byte        // the text for meshd.yaml
	Keys   []KeyFile     // the files that Config names
	Notes  inputerr.List // remarks that do not prevent the import, such as lines that are not imported
}

// KeyFile is a file with a private or preshared key. The key is unexported, and Data returns it.
type KeyFile struct {
	Name string
	key  wireguard.Secret
}

// Format prints only the name. Package fmt would print the bytes of the unexported key, without its own Format method.
func (k KeyFile) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, k.Name) }

// Data returns the content of the file.
func (k KeyFile) Data() []byte { return []byte(k.key.Reveal() + "\n") }

// Import converts the wg-quick file of this machine into the list "wireguard:" of meshd.yaml, with one entry for each peer.
// meshd then takes the place of wg-quick with the same key and port, so the peers need no change.
// The error is an inputerr.List.
func Import(text string, o Options) (*Imported, error) {
	f := read(text)
	if len(o.Prefixes) > 0 && len(f.peers) > 1 {
		f.faults = append(f.faults, inputerr.At(0, "the file has more than one peer", "--prefix needs a file with one peer; edit \"prefixes:\" in the result instead"))
	}
	if f.key.IsZero() && f.line > 0 && len(f.faults) == 0 { // [Interface] is present, and is valid but for the missing key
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
	// The names in use, in lower case. "list" is reserved, because "meshd wireguard list" could not print such a peer.
	taken := map[string]bool{"list": true}
	for i, p := range f.peers {
		// Name the peer after its comment, or else after its position. If that name is taken, append a number.
		// The precisions in the formats keep the name within maxName.
		wanted := cmp.Or(p.comment.name, fmt.Sprintf("%.20s-peer%d", base, i+1))
		name := wanted
		for n := i + 1; taken[strings.ToLower(name)]; n++ {
			name = fmt.Sprintf("%.24s-%d", wanted, n)
		}
		taken[strings.ToLower(name)] = true
		if text := p.comment.text; text != "" && !sameLetters(text, name) {
			im.Notes = append(im.Notes, inputerr.At(
				p.line, fmt.Sprintf("the peer %q is imported as %s", short(text), name),
				fmt.Sprintf(`names are unique, and have up to %d ASCII letters, digits, ".", "_" or "-"; edit "name:" in the result to choose another`, maxName),
			))
		}
		f.writePeer(&b, im, p, name, base, o.Prefixes)
	}
	im.Notes = append(im.Notes, f.losses()...)
	if len(f.faults) > 0 {
		slices.SortStableFunc(f.faults, func(a, b inputerr.Error) int { return a.Line - b.Line })
		return im, f.faults
	}
	im.Config = []byte(b.String())
	return im, nil
}

// losses returns notes on two things that work with wg-quick and not with the imported configuration:
//
//   - An address of [Interface] is lost unless some entry has it as its local address in the tunnel.
//   - A phone or laptop may send all its traffic into the tunnel. It reaches the internet only if the gateway is an exit,
//     that is, is configured and permitted to forward traffic to the internet.
func (f *file) losses() (notes inputerr.List) {
	kept := make(map[netip.Addr]bool) // the addresses of this machine that some entry has as its tunnel address
	hasDevices := false               // some peer has no network behind it, like a phone or a laptop
	for _, p := range f.peers {
		behind, tunnel := f.splitAllowedIPs(p)
		for _, far := range tunnel {
			kept[f.localFor(far)] = true
		}
		isNetwork := func(prefix netip.Prefix) bool { return !prefix.IsSingleIP() }
		if !slices.ContainsFunc(behind, isNetwork) {
			hasDevices = true
		}
	}
	for i, own := range f.addresses {
		if !kept[own.Addr()] {
			notes = append(notes, inputerr.At(
				f.addressLines[i], fmt.Sprintf("Address %v is not imported, because the file does not show a peer's address in that network", own),
				fmt.Sprintf(`if peers use it, as next hop or DNS server, add "tunnel: {local%[1]s: %[2]v, peer%[1]s: ADDRESS}" to an entry`, familySuffix(own.Addr()), own.Addr()),
			))
		}
	}
	// If a hook such as PostUp masquerades, read has added this advice already. Without such a hook, the host's firewall
	// may still masquerade the devices, as with PiVPN.
	if hasDevices && !f.masquerades {
		notes = append(notes, inputerr.At(0, "a full tunnel needs an exit", noInternet))
	}
	return notes
}

// writePeer writes the entry of one peer to b, and adds the peer's preshared key to im.Keys. base is the stem of the key
// files' names. given is Options.Prefixes. writePeer adds a fault to f if the peer has no usable prefixes.
func (f *file) writePeer(b *strings.Builder, im *Imported, p *filePeer, name, base string, given []netip.Prefix) {
	line := func(key, format string, args ...any) { fmt.Fprintf(b, "    "+key+": "+format+"\n", args...) }
	if strings.EqualFold(name, "null") { // without quotes, YAML would read no name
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
	if words := f.tunnelFields(tunnel); len(words) > 0 {
		line("tunnel", "{%s}", strings.Join(words, ", "))
	}
	if f.mtu != 0 {
		line("mtu", "%d", f.mtu)
	}
	switch {
	case len(f.faults) > 0: // the prefixes may be missing only because of an earlier fault, so add no further fault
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

// splitAllowedIPs separates the AllowedIPs of a peer into the networks behind the peer, and the peer's addresses in the
// tunnel, at most one of each family. WireGuard does not distinguish the two, but meshd.yaml does.
// For example, with "Address = 10.9.0.1/24", "AllowedIPs = 10.9.0.2/32, 192.168.30.0/24" gives the tunnel address 10.9.0.2,
// and 192.168.30.0/24 behind the peer. If no network is behind the peer, behind has the peer's own addresses, so that the
// mesh routes to them.
func (f *file) splitAllowedIPs(p *filePeer) (behind []netip.Prefix, tunnel []netip.Addr) {
	// The candidates for the tunnel address. inside has the addresses within a network of [Interface] Address.
	// outside has the other host addresses, which are the only candidates if Address has no prefix length.
	var inside, outside []netip.Addr
	for _, a := range p.allowed {
		if far := f.farEnd(a); far.IsValid() {
			inside = append(inside, far)
			continue
		}
		behind = append(behind, a)
		if a.IsSingleIP() {
			outside = append(outside, a.Addr())
		}
	}
	if len(behind) == 0 {
		for _, a := range inside {
			behind = append(behind, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	// For IPv4 and then IPv6, take the first candidate. It counts only if this machine has another address of that family.
	for _, six := range []bool{false, true} {
		far := firstOfFamily(slices.Concat(inside, outside), six)
		if local := f.localFor(far); far.IsValid() && local.IsValid() && local != far {
			tunnel = append(tunnel, far)
		}
	}
	return behind, tunnel
}

// farEnd returns the peer's tunnel address that an entry of AllowedIPs implies, or the zero address. Two kinds of entries
// imply an address:
//
//   - A single host within a network of [Interface] Address is the peer.
//   - The entry equals such a network, and the network has only two hosts (/30, /31, /126 or /127). This machine is one
//     of the two hosts, so the peer is the other host.
func (f *file) farEnd(allowed netip.Prefix) netip.Addr {
	for _, own := range f.addresses {
		hostBits := own.Addr().BitLen() - own.Bits()
		low := own.Masked().Addr() // the lower of the two host addresses
		if hostBits == 2 {
			low = low.Next() // skip the network's address
		}
		switch {
		case allowed.IsSingleIP() && own.Contains(allowed.Addr()):
			return allowed.Addr()
		case allowed != own.Masked() || hostBits > 2: // try the next address of this machine
		case own.Addr() == low:
			return low.Next()
		default:
			return low
		}
	}
	return netip.Addr{}
}

// localFor returns the address of this machine whose network contains far, or else its first address of the same family.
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

// tunnelFields returns the YAML fields of "tunnel:" for the peer's tunnel addresses: "local" and "peer" for each family.
func (f *file) tunnelFields(peer []netip.Addr) (words []string) {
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

// keyBase derives the name of the WireGuard interface from the path of its file. The names of the key files begin with it.
func keyBase(name string) string {
	name = name[strings.LastIndexAny(name, `/\`)+1:]
	name = strings.TrimSuffix(strings.TrimSuffix(name, ".txt"), ".conf")
	if name = label(strings.ReplaceAll(name, " ", "")); name == "" {
		return "wg0"
	}
	return name
}

// oneLine replaces control characters and Unicode line breaks by "?", so that a file name cannot end a YAML comment.
func oneLine(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f || r == 0x85 || r == 0x2028 || r == 0x2029 {
			return '?'
		}
		return r
	}, s)
}
