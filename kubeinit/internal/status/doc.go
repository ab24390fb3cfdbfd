// Package status reads the state of a cluster for kubeinit status: nodes, etcd members and
// certificate expiry.
package status
