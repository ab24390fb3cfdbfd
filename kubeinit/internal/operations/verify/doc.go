// Package verify has the last steps of an installation or upgrade, which check that the cluster
// works: nodes, the pod network, DNS and the API. Package probe is the part that runs on
// the nodes.
package verify
