package fw

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
)

// dnatRule is a foreign rule that may translate the destination of a packet.
type dnatRule struct {
	rule    *nftables.Rule
	table   *nftables.Table
	rs      *ruleset
	certain bool // the packet reaches and matches the rule, unless an earlier dnatRule translates it
}

// dnatRules returns the rules that may translate the destination of a packet.
func (r foreignRules) dnatRules(p packet) (found []dnatRule) {
	for _, c := range r.destinationNAT {
		if c.sees(p) {
			search := dnatSearch{traversal: &traversal{rs: c.rules, p: p, rulesLeft: ruleLimit}}
			search.visit(c.base, true, depthLimit)
			found = append(found, search.found...)
		}
	}
	return found
}

// dnatSearch follows a packet through one base chain.
type dnatSearch struct {
	*traversal
	found []dnatRule
	ended bool // the packet has left the base chain
}

// visit reads a chain. reached is false if the packet may not get to the chain.
func (s *dnatSearch) visit(c *nftables.Chain, reached bool, depth int) {
	for _, r := range s.rs.rulesOf(c) {
		s.rulesLeft--
		if s.ended || s.rulesLeft < 0 || depth == 0 {
			return
		}
		m := &matcher{traversal: s.traversal, table: c.Table, regs: make(map[uint32]value)}
		matched := m.rule(r)
		if matched == noMatch {
			continue
		}
		certain := reached && matched == certainMatch
		if slices.ContainsFunc(r.Exprs, translatesDestination) {
			s.found = append(s.found, dnatRule{r, c.Table, s.rs, certain && !s.mayAccept})
			s.ended = certain
			continue
		}
		v, ok := verdictOf(r)
		if m.verdict != nil {
			v = *m.verdict
		} else if !ok {
			continue
		}
		if next := s.rs.chains[keyOf(c.Table, v.Chain)]; next != nil {
			s.visit(next, certain, depth-1)
		}
		switch v.Kind {
		case expr.VerdictContinue, expr.VerdictJump:
		case expr.VerdictReturn, expr.VerdictGoto:
			if matched == certainMatch {
				return
			}
			reached = false
		default:
			s.ended = certain
			s.mayAccept = true
		}
	}
}

func translatesDestination(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Redir:
		return true
	case *expr.NAT:
		return e.Type == expr.NATTypeDestNAT
	case *expr.Target:
		return slices.Contains([]string{"DNAT", "REDIRECT", "NETMAP"}, e.Name)
	}
	return false
}

// ports returns the 16-bit constants of the rule, which include the single ports that the rule matches.
func (r dnatRule) ports() (ports []uint16) {
	add := func(data []byte) {
		if len(data) == 2 {
			ports = append(ports, binary.BigEndian.Uint16(data))
		}
	}
	for _, e := range r.rule.Exprs {
		switch e := e.(type) {
		case *expr.Cmp:
			add(e.Data)
		case *expr.Lookup:
			for _, element := range r.rs.elementsOf(r.table, e.SetName) {
				add(element.Key)
			}
		case *expr.Match:
			for _, listed := range multiportRanges(e) {
				ports = append(ports, listed[0])
			}
			switch info := e.Info.(type) {
			case *xt.Tcp:
				ports = append(ports, info.DstPorts[0])
			case *xt.Udp:
				ports = append(ports, info.DstPorts[0])
			}
		}
	}
	return ports
}

// target returns the new destination, with port 0 if the port stays. It is the zero value unless the rule has a constant.
func (r dnatRule) target() netip.AddrPort {
	target := func(ip []byte, port uint16) netip.AddrPort {
		addr, _ := netip.AddrFromSlice(ip)
		if addr.IsUnspecified() { // the rule changes only the port
			return netip.AddrPort{}
		}
		return netip.AddrPortFrom(addr.Unmap(), port)
	}
	constants := make(map[uint32][]byte)
	for _, e := range r.rule.Exprs {
		switch e := e.(type) {
		case *expr.Immediate:
			constants[e.Register] = e.Data
		case *expr.NAT:
			if e.RegProtoMin == 0 {
				return target(constants[e.RegAddrMin], 0)
			}
			if port := constants[e.RegProtoMin]; len(port) == 2 {
				return target(constants[e.RegAddrMin], binary.BigEndian.Uint16(port))
			}
		case *expr.Target:
			switch info := e.Info.(type) {
			case *xt.NatRange2:
				return target(info.MinIP, info.MinPort)
			case *xt.NatRange:
				return target(info.MinIP, info.MinPort)
			}
		}
	}
	return netip.AddrPort{}
}
