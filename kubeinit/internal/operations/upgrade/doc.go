// Package upgrade builds the steps of a rolling Kubernetes upgrade: etcd snapshots, control
// planes, add-ons, then one drained node at a time.
//
// A run skips a step without changes, so the next run resumes an interrupted upgrade.
//
// The target version is the Kubernetes version to which the cluster is upgraded. The add-ons are kube-proxy and CoreDNS.
package upgrade
