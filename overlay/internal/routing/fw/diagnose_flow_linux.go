package fw

import (
	"errors"
	"net"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// DiagnoseFlow returns the firewall chains of others that drop the first packet of one forwarded flow. Unlike Diagnose
// it evaluates rules about addresses and ports, and returns only what is certain. The findings have no Fix, because
// such a rule may be intended.
func DiagnoseFlow(link string, f Flow) ([]Finding, error) {
	p, family, old := packetOf(f)
	check := func(rs *ruleset, base *nftables.Chain) (Finding, bool) {
		o := rs.follow(base, p)
		return Finding{Family: familyName(base.Table.Family), Table: base.Table.Name, Chain: base.Name, Certain: true, Why: o.why}, o.drop && !o.maybe
	}
	var found []Finding
	if slices.Contains(legacyTables(old), "filter") {
		if rs, base, err := old.read(legacyForward); err == nil { // Diagnose reports a table that cannot be read
			if f, ok := check(rs, base); ok {
				f.Family = old.command
				found = append(found, f)
			}
		}
	}
	more, err := diagnoseChains(link, func(rs *ruleset, base *nftables.Chain) (Finding, bool) {
		if !isAt(base, nftables.ChainHookForward) || base.Table.Family != family && base.Table.Family != nftables.TableFamilyINet {
			return Finding{}, false
		}
		return check(rs, base)
	})
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	return append(found, more...), err
}

// packetOf returns the first packet of a flow, and the tables of its address family.
func packetOf(f Flow) (packet, nftables.TableFamily, legacy) {
	p := packet{
		family: unix.NFPROTO_IPV4, in: f.In, out: f.Out, inIndex: indexOf(f.In), outIndex: indexOf(f.Out),
		from: f.From, to: f.To, tcp: f.Port, icmp: f.Port == 0,
	}
	family, old := nftables.TableFamilyIPv4, legacy4
	if f.To.Is6() {
		p.family, family, old = unix.NFPROTO_IPV6, nftables.TableFamilyIPv6, legacy6
	}
	return p, family, old
}

// indexOf returns the index of an interface, or 0 if there is none of that name.
func indexOf(link string) uint32 {
	i, err := net.InterfaceByName(link)
	if err != nil {
		return 0
	}
	return uint32(i.Index)
}
