package journal

import (
	"context"
	"slices"
	"strings"
)

// Owner identifies the cluster that a host belongs to.
type Owner struct {
	// Cluster is the cluster's name; empty if the journal has none.
	Cluster string
	// CA is the hash of the public key of the cluster's CA. Releases before 0.3.0 did not record it.
	CA string
}

// An owner is stored as saved state without commands, which older releases read and skip. Their
// journals name the cluster only in the marker of its block in /etc/hosts.
const (
	ownerPrefix = "cluster "
	hostsPrefix = "kubeinit "
)

// Claim records that the transaction adds the host to a cluster. The claim ends when the transaction is rolled back.
func (in *Intent) Claim(ctx context.Context, o Owner) error {
	return in.Keep(ctx, Before{Type: TypeCommand, Name: ownerPrefix + o.Cluster, Mark: o.CA})
}

// Owner returns the newest claim that was not rolled back. A journal without a claim yields only the cluster's name,
// from the marker of the block in /etc/hosts.
func (l *Log) Owner() Owner {
	var o Owner
	for _, tx := range l.ToUndo() {
		for _, b := range slices.Backward(tx.Before) {
			if name, ok := strings.CutPrefix(b.Name, ownerPrefix); ok && b.Type == TypeCommand && len(b.Commands) == 0 {
				return Owner{Cluster: name, CA: b.Mark}
			}
			if name, ok := strings.CutPrefix(b.Mark, hostsPrefix); ok && b.Type == TypeBlock && b.Name == "/etc/hosts" {
				o.Cluster = name
			}
		}
	}
	return o
}
