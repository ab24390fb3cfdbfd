// Package etcd operates the cluster's etcd: snapshot, restore, removal of dead members,
// placement of the leader, and the heartbeat and election timers.
package etcd
