package preflight

import (
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
)

// isOnlyAdvice reports whether a finding is about a precondition of an installation that has happened already. Such a finding
// is only advice on the layout of a running cluster, and must not prevent the repair of that cluster.
func (ck *checker) isOnlyAdvice(f Finding) bool {
	switch f.ID {
	case check.QuorumTwoSites: // a precondition of the first kubeadm init
		return slices.ContainsFunc(ck.report.Hosts, func(h HostReport) bool { return ck.hasJoined(h.Name) })
	case check.EtcdRTTHigh: // a precondition of a new etcd member
		return !slices.ContainsFunc(f.Pairs, func(d Direction) bool { return !ck.hasJoined(d.From) || !ck.hasJoined(d.To) })
	case check.CPUFew, check.MemorySmall: // preconditions of kubeadm init and kubeadm join
		return !slices.ContainsFunc(f.Hosts, func(name string) bool { return !ck.hasJoined(name) })
	}
	return false
}

// hasJoined reports whether kubeinit has run kubeadm on a host.
func (ck *checker) hasJoined(name string) bool {
	r := ck.reports[name]
	return r != nil && r.Facts != nil && r.Facts.Member
}
