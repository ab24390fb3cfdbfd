// Package etcd operates the cluster's etcd: snapshot, restore, removal of dead members,
// placement of the leader, and the heartbeat and election timers.
//
// Each control plane runs one etcd member as a static pod. kubeinit has no etcd client: it runs etcdctl in those pods
// with kubectl exec or, if the API is down, runs shell scripts on the hosts.
//
// Terms:
//
//   - A plane is a control-plane host. An entry is the description of a host in the inventory, the operator's input file.
//   - An action is a phase.Action: Observe reports what differs, Apply makes the change, Verify checks the result, and Undo
//     rolls back. A step is an action on one host.
//   - The journal is kubeinit's log of changes on a host. Apply calls journal.From, which fails in a run without a journal.
//   - A parked manifest has been moved out of the kubelet's manifest directory, which stops its static pod.
package etcd
