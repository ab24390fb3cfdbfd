// Package upgrade builds the steps of a rolling Kubernetes upgrade: etcd snapshots, control
// planes, add-ons, then one drained node at a time.
package upgrade
