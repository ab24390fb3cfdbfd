// Package verify has the last steps of an installation or upgrade, which check that the cluster works: nodes, the pod
// network, DNS and the API.
//
// kubeinit runs its steps in two ways. A plan only observes which steps have changes pending, and apply makes those
// changes. The checks run in both, but a failure counts only once the steps on which the check depends are done.
// A step has the ID phase/host/name.
//
// Checks that send packets use an agent: a short-lived kubeinit process on the node (package probe). Such checks are
// needed because the nodes may be in several sites, between which the packets cross the gateways of a WireGuard mesh.
package verify
