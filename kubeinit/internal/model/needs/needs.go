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
	Kernel     Kind = "kernel"     // the version of Linux
)

// Need is one thing that Kubernetes asks for.
type Need struct {
	Kind Kind
	Name string
	// Package is the Debian package that contains the program.
	Package string
	// Least is the oldest version of the program or kernel that works; empty if every version works.
	Least string
	// From is the first minor version of Kubernetes that has this need.
	From int
	// Advice marks a recommendation: Kubernetes also runs if the need is not met.
	Advice bool
	// NFTables means that the need applies only if kube-proxy runs in nftables mode.
	NFTables bool
	// Why explains the need to an operator whose host does not meet it.
	Why string
	// Source is the upstream file, page or issue that states the need.
	Source string
}

// Of returns what Kubernetes 1.minor asks for, with its kube-proxy in nftables
// mode or in iptables mode.
func Of(minor int, nftables bool) []Need {
	var asked []Need
	for _, n := range table {
		hasBegun := n.From <= minor
		fitsProxyMode := nftables || !n.NFTables
		if hasBegun && fitsProxyMode {
			asked = append(asked, n)
		}
	}
	return asked
}

// Names returns the names of the needs of kind k, in order. It skips the entries that state a minimum version.
func Names(all []Need, k Kind) []string {
	var names []string
	for _, n := range all {
		if n.Kind == k && n.Least == "" {
			names = append(names, n.Name)
		}
	}
	return names
}

// Older reports whether a version such as "5.10.0-28-amd64" has a lower major and minor number than least. It reports
// false if either version cannot be parsed.
func Older(version, least string) bool {
	a, okA := semver.Parse(version)
	b, okB := semver.Parse(least)
	return okA && okB && a.CompareMinor(b) < 0
}
