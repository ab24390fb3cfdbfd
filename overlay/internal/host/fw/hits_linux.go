package fw

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// hitCounters tell the Observer of the ACL what the rules in the main table have decided.
type hitCounters struct {
	digest   string              // of the table
	sets     []ruleSet           // none without an Observer or a deny rule
	reported map[string][]uint64 // for each rule of each set
}

func newHitCounters(d Desired) hitCounters {
	h := hitCounters{digest: d.digest(), reported: make(map[string][]uint64)}
	if d.Policy.Observer != nil && d.Policy.Denies() {
		h.sets = ruleSets(d)
	}
	for _, set := range h.sets {
		h.reported[set.name] = make([]uint64, len(set.rules))
	}
	return h
}

// CountHits gives the Observer of the ACL the hits that it does not have yet.
func (f *Firewall) CountHits() error {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	return f.countHits()
}

func (f *Firewall) countHits() error {
	for _, set := range f.hits.sets {
		counters, err := f.readCounters(set.name)
		if err != nil {
			return fmt.Errorf("read the counters of chain %s: %w", set.name, err)
		}
		next := func() (n uint64) {
			if len(counters) > 0 {
				n, counters = counters[0], counters[1:]
			}
			return n
		}
		reported := f.hits.reported[set.name]
		for i, r := range set.rules {
			n := next()
			if _, grouped := set.filter.Groups[r.From]; grouped {
				n -= min(n, next())
			}
			if n > reported[i] {
				set.filter.Observer.Hit(r, n-reported[i])
				reported[i] = n
			}
		}
	}
	return nil
}

// readCounters returns the packets of each rule of a chain, or nothing if another process has changed the chain.
func (f *Firewall) readCounters(chain string) (packets []uint64, _ error) {
	c, err := f.conn()
	if err != nil {
		return nil, err
	}
	rules, err := c.GetRules(&nftables.Table{Family: nftables.TableFamilyINet, Name: f.table}, &nftables.Chain{Name: chain})
	for _, r := range rules {
		i := slices.IndexFunc(r.Exprs, func(e expr.Any) bool { _, is := e.(*expr.Counter); return is })
		if i < 0 || !bytes.Contains(r.UserData, []byte(f.hits.digest)) {
			return nil, nil
		}
		packets = append(packets, r.Exprs[i].(*expr.Counter).Packets)
	}
	return packets, kernelError(err)
}

// logDenial is the rule that reports denied packets, with the name of their ruleSet.
func logDenial(group uint16, set string) []expr.Any {
	const headers = 60 + 4 // IPv4 with options, and the ports
	return []expr.Any{
		&expr.Limit{Type: expr.LimitTypePkts, Rate: policy.DenialsPerSecond, Unit: expr.LimitTimeSecond, Burst: policy.DenialBurst},
		&expr.Log{Key: 1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX | 1<<unix.NFTA_LOG_SNAPLEN, Group: group, Data: []byte(set), Snaplen: headers},
	}
}

// reportDenial passes a message of logDenial on to the Observer, and ignores other messages.
func (h *hitCounters) reportDenial(m netlink.Message) {
	d, err := netlink.NewAttributeDecoder(m.Data[min(len(m.Data), nfgenmsgLen):])
	if err != nil {
		return
	}
	var flow policy.Flow
	name := ""
	for d.Next() {
		switch d.Type() {
		case nflogPayload:
			flow = flowOf(d.Bytes())
		case nflogPrefix:
			name = d.String()
		}
	}
	for _, set := range h.sets {
		if set.name == name && flow.From.IsValid() {
			flow.From, flow.To = set.local.inMesh(flow.From), set.local.inMesh(flow.To)
			set.filter.Observer.Denied(flow, set.filter.Match(flow))
		}
	}
}

// flowOf reads the headers of an IPv4 (RFC 791) or IPv6 packet (RFC 8200). It does not follow extension headers.
func flowOf(b []byte) (c policy.Flow) {
	var transport []byte
	switch {
	case len(b) >= 20 && b[0]>>4 == 4:
		c = policy.Flow{From: netip.AddrFrom4([4]byte(b[12:])), To: netip.AddrFrom4([4]byte(b[16:])), Protocol: policy.Protocol(b[9])}
		transport = b[min(len(b), 4*int(b[0]&0xf)):]
	case len(b) >= 40 && b[0]>>4 == 6:
		c = policy.Flow{From: netip.AddrFrom16([16]byte(b[8:])), To: netip.AddrFrom16([16]byte(b[24:])), Protocol: policy.Protocol(b[6])}
		transport = b[40:]
	}
	if c.Protocol.HasPorts() && len(transport) >= destinationPort+2 {
		c.Port = binary.BigEndian.Uint16(transport[destinationPort:])
	}
	return c
}
