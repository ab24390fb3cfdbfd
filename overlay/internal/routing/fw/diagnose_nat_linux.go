package fw

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/finding"
)

// DiagnoseNAT returns the chains of others that are certain to translate the source of a forwarded flow whose packets
// have no mark. The Fix of each exempts what sources sends through f.Out.
func DiagnoseNAT(link string, f Flow, sources netip.Prefix) ([]SourceNAT, error) {
	p, family, old := packetOf(f)
	p.unmarked = true
	var found []SourceNAT
	var k kernel
	err := k.steady(func() error {
		c, err := k.conn()
		if err != nil {
			return err
		}
		chains, err := c.ListChains()
		if err != nil {
			return fmt.Errorf("list chains: %w", kernelError(err))
		}
		rs := newRuleset(c, chains)
		var all []foreignChain
		for _, base := range chains {
			if base.Type == nftables.ChainTypeNAT && isAt(base, nftables.ChainHookPostrouting) && (base.Table.Family == family || base.Table.Family == nftables.TableFamilyINet) {
				all = append(all, foreignChain{rs, base})
			}
		}
		if slices.Contains(legacyTables(old), legacyPostrouting.table) {
			if rs, base, err := old.read(legacyPostrouting); err == nil {
				all = append(all, foreignChain{rs, base})
			}
		}
		found = firstTranslation(all, link, p, sources)
		return nil
	})
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	return found, err
}

// firstTranslation follows a packet through the chains in the kernel's order. The first that translates decides, and
// that may be our own.
func firstTranslation(chains []foreignChain, link string, p packet, sources netip.Prefix) []SourceNAT {
	priority := func(c foreignChain) int {
		if c.base.Priority == nil { // of the old iptables interface
			return int(*nftables.ChainPriorityNATSource)
		}
		return int(*c.base.Priority)
	}
	slices.SortStableFunc(chains, func(a, b foreignChain) int { return priority(a) - priority(b) })
	for _, c := range chains {
		w := &walk{rs: c.rules, p: p, left: ruleLimit}
		switch f, _ := w.source(c.base, depthLimit); {
		case f == untouched:
		case f == unclear || isOurs(c.base.Table.Name, link):
			return nil
		default:
			return []SourceNAT{{To: natAddress(w.nat, p.family), Finding: Finding{
				Family: c.family(), Table: c.base.Table.Name, Chain: c.base.Name, Certain: true, Fix: c.exemption(sources, p.out),
			}}}
		}
	}
	return nil
}

func (c foreignChain) family() string {
	if c.rules.legacy != "" {
		return c.rules.legacy
	}
	return familyName(c.base.Table.Family)
}

// exemption is the command that keeps a chain from translating what sources sends through an interface.
func (c foreignChain) exemption(sources netip.Prefix, out string) string {
	if iptables := c.rules.iptables(c.base); iptables != "" && c.base.Table.Name == legacyPostrouting.table && c.base.Name == legacyPostrouting.chain {
		return finding.Command(iptables, "-t", "nat", "-I", "POSTROUTING", "-s", sources.String(), "-o", out, "-j", "ACCEPT")
	}
	ip := "ip"
	if familyOf(sources) == unix.NFPROTO_IPV6 {
		ip = "ip6"
	}
	return insertRule(c.base, fmt.Sprintf("%s saddr %v oifname %q", ip, sources, out))
}

// natAddress returns the first address to which a rule translates; the zero value for a masquerade, or if it is not known.
func natAddress(r *nftables.Rule, family byte) (to netip.Addr) {
	size := net.IPv4len
	if family == unix.NFPROTO_IPV6 {
		size = net.IPv6len
	}
	loaded := make(map[uint32][]byte)
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Immediate:
			loaded[e.Register] = e.Data
		case *expr.NAT:
			to, _ = netip.AddrFromSlice(loaded[e.RegAddrMin])
		case *expr.Target:
			if e.Name != "SNAT" || e.Info == nil {
				continue
			}
			// The library decodes only revision 0. Before the address, struct nf_nat_range of nf_nat.h has flags, and
			// nf_nat_ipv4_multi_range_compat of revision 0 a count too.
			at := 4
			if e.Rev == 0 {
				at = 8
			}
			if b, err := xt.Marshal(xt.TableFamily(family), e.Rev, e.Info); err == nil && len(b) >= at+size {
				to, _ = netip.AddrFromSlice(b[at:][:size])
			}
		}
	}
	return to
}
