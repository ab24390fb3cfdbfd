// Package upgrade builds the steps of a rolling Kubernetes upgrade: etcd snapshots, control
// planes, add-ons, then one drained node at a time.
//
// Each step has a [phase.Action]. Observe returns the changes that are still needed, Apply makes those changes, and Verify
// checks the result. The target version is the Kubernetes version to which the cluster is upgraded.
package upgrade
