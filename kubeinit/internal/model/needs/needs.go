// Package needs lists what each release of Kubernetes requires of a host: programs, versions and kernel features.
// Fact gathering, preflight checks and bundles all use this list, so that they agree.
package needs

import "github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"

// Kind is what a need is about.
type Kind string

// The kinds of needs.
const (
	Program    Kind = "program"
	Module     Kind = "module"     // of the kernel, loaded or built in
	Controller Kind = "controller" // of cgroups
	Kernel     Kind = "kernel"
)

// Need is one thing that Kubernetes asks for.
type Need struct {
	Kind Kind
	Name string
	// Package is the one of Debian that has the program.
	Package string
	// Least is the oldest version that works; empty if all do.
	Least string
	// From and Until are the first and the last minor version of Kubernetes that ask
	// for it; 0 stands for all before, and for all later.
	From, Until int
	// Advice says that Kubernetes runs without it, and what speaks for it is said.
	Advice bool
	// NFTables: only a kube-proxy in this mode asks for it.
	NFTables bool
	// Why says who needs it, to an operator who lacks it.
	Why string
	// Source is where that is written down.
	Source string
}

// Of returns what Kubernetes 1.minor asks for, with its kube-proxy in nftables
// mode or in iptables mode.
func Of(minor int, nftables bool) []Need {
	var asked []Need
	for _, n := range table {
		if n.From > minor || n.Until != 0 && n.Until < minor || n.NFTables && !nftables {
			continue
		}
		asked = append(asked, n)
	}
	return asked
}

// Names returns the names of a kind, in the order of the table.
func Names(all []Need, k Kind) []string {
	var names []string
	for _, n := range all {
		if n.Kind == k && n.Least == "" {
			names = append(names, n.Name)
		}
	}
	return names
}

// Older says whether a version such as "5.10.0-28-amd64" is before another. One
// that is not understood is not.
func Older(version, least string) bool {
	a, okA := semver.Parse(version)
	b, okB := semver.Parse(least)
	return okA && okB && a.CompareMinor(b) < 0
}
