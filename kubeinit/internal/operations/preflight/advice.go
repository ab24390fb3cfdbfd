package preflight

import "slices"

// TwoSites is the ID of the finding that the control planes are in exactly two sites.
const TwoSites = "quorum-two-sites"

// isOnlyAdvice reports whether a finding is about a precondition of an installation that has happened already. Such a finding
// is only advice on the layout of a running cluster, and must not prevent the repair of that cluster.
func (ck *checker) isOnlyAdvice(f Finding) bool {
	switch f.ID {
	case TwoSites: // a precondition of the first kubeadm init
		return slices.ContainsFunc(ck.report.Hosts, func(h HostReport) bool { return ck.hasJoined(h.Name) })
	case "etcd-rtt-high": // a precondition of a new etcd member
		return !slices.ContainsFunc(f.Pairs, func(d Direction) bool { return !ck.hasJoined(d.From) || !ck.hasJoined(d.To) })
	case "cpu-few", "memory-small": // preconditions of kubeadm init and kubeadm join
		return !slices.ContainsFunc(f.Hosts, func(name string) bool { return !ck.hasJoined(name) })
	}
	return false
}

// hasJoined reports whether kubeinit has run kubeadm on a host.
func (ck *checker) hasJoined(name string) bool {
	r := ck.reports[name]
	return r != nil && r.Facts != nil && r.Facts.Member
}
