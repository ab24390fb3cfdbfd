// Package etcd operates the cluster's etcd: snapshot, restore, removal of dead members,
// placement of the leader, and the heartbeat and election timers.
//
// Each control plane runs one etcd member as a static pod. kubeinit has no etcd client: it runs etcdctl in those pods
// with kubectl exec or, if the API is down, runs shell scripts on the hosts.
//
// A parked manifest has been moved out of the kubelet's manifest directory, which stops its static pod.
// An entry is the description of a host in the inventory.
package etcd
