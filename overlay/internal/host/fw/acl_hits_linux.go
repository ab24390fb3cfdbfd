package fw

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// The ACL has an Observer (policy.Filter.Observer), which learns how often each rule has decided a packet (a "hit"), and
// which flows were denied. The hits come from the counters of the rules, and the denied flows from NFLOG messages.
// The ACL consists of several lists of rules (aclRules), such as one for inbound and one for outbound connections.

// hitCounters report the hits of the ACL rules in the main table to the Observer of the ACL.
type hitCounters struct {
	sets     []aclRules                           // the lists of rules that have an Observer; empty if the ACL denies nothing
	chains   map[string]countingChain[aclCounter] // the chain for the requests of each list, by the name of the list
	reported map[string][]uint64                  // the hits reported so far, by the name of the list and the index of the rule
}

// newHitCounters returns the hitCounters for a table that was built from d.
func newHitCounters(d Desired) hitCounters {
	h := hitCounters{
		chains:   make(map[string]countingChain[aclCounter]),
		reported: make(map[string][]uint64),
	}
	if d.Policy.Observer != nil && d.Policy.Denies() {
		h.sets = slices.DeleteFunc(aclRulesOf(d), func(s aclRules) bool { return s.filter.Observer == nil })
	}
	for _, set := range h.sets {
		const counted = true // as in the main table, where only the rules for requests count
		h.chains[set.name] = d.compiled.get(set, d, requests, counted).chain
		h.reported[set.name] = make([]uint64, len(set.rules))
	}
	return h
}

// continuing returns h for a table whose counters have not changed since those of earlier.
func (h hitCounters) continuing(earlier hitCounters) hitCounters {
	for name, hits := range h.reported {
		copy(hits, earlier.reported[name])
	}
	return h
}

// CountHits reports the hits since the last call to the Observer of the ACL.
func (f *Firewall) CountHits() error {
	f.lock()
	defer f.unlock()
	return f.countHits()
}

// countHits is CountHits for a caller that holds the lock.
func (f *Firewall) countHits() error {
	for _, set := range f.hits.sets {
		packets, err := f.hits.chains[set.name].read(f)
		if errors.Is(err, errChainChanged) { // Repair restores the chain
			continue
		}
		if err != nil {
			return err
		}
		reported := f.hits.reported[set.name]
		for i, r := range set.rules {
			// A rule that names a group of addresses counts a packet and then jumps to the chain of the group.
			// If the packet returns, the rule has not decided it. A second counter has those packets, which are not hits.
			hits := packets[aclCounter{rule: i}]
			hits -= min(hits, packets[aclCounter{rule: i, returned: true}])
			if hits > reported[i] {
				set.filter.Observer.Hit(r, hits-reported[i])
				reported[i] = hits
			}
		}
	}
	return nil
}

// logDenial returns the rule that reports denied packets to an NFLOG group. The log prefix is set, the name of an aclRules.
func logDenial(group uint16, set string) []expr.Any {
	const headers = 60 + 4 // IPv4 with options, and the ports
	return []expr.Any{
		&expr.Limit{Type: expr.LimitTypePkts, Rate: policy.DenialsPerSecond, Unit: expr.LimitTimeSecond, Burst: policy.DenialBurst},
		&expr.Log{
			Key:   1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX | 1<<unix.NFTA_LOG_SNAPLEN,
			Group: group, Data: []byte(set), Snaplen: headers,
		},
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
			// The packet may have the local address of a mapped LAN or a container, but the ACL names addresses of the mesh.
			flow.From = set.local.inMesh(flow.From)
			flow.To = set.local.inMesh(flow.To)
			set.filter.Observer.Denied(flow, set.filter.Match(flow))
		}
	}
}

// flowOf reads the headers of an IPv4 (RFC 791) or IPv6 packet (RFC 8200). It does not follow extension headers.
// For other data it returns the zero value.
func flowOf(b []byte) (flow policy.Flow) {
	var transport []byte
	switch {
	case len(b) >= 20 && b[0]>>4 == 4:
		flow = policy.Flow{From: netip.AddrFrom4([4]byte(b[12:])), To: netip.AddrFrom4([4]byte(b[16:])), Protocol: policy.Protocol(b[9])}
		headerLen := 4 * int(b[0]&0xf)
		transport = b[min(len(b), headerLen):]
	case len(b) >= 40 && b[0]>>4 == 6:
		flow = policy.Flow{From: netip.AddrFrom16([16]byte(b[8:])), To: netip.AddrFrom16([16]byte(b[24:])), Protocol: policy.Protocol(b[6])}
		transport = b[40:]
	}
	if flow.Protocol.HasPorts() && len(transport) >= destinationPort+2 {
		flow.Port = binary.BigEndian.Uint16(transport[destinationPort:])
	}
	return flow
}
