// Package upgrade builds the steps of a rolling Kubernetes upgrade: etcd snapshots, control
// planes, add-ons, then one drained node at a time.
//
// Each step has a [phase.Action]. Observe returns the changes that are still needed, Apply makes those changes, and
// Verify checks the result. Undo rolls the step back. A run skips a step without changes, so the next run resumes an
// interrupted upgrade.
//
// Terms:
//
//	target version  the Kubernetes version to which the cluster is upgraded
//	control plane   a host that runs etcd, the API server, the controller manager and the scheduler
//	add-ons         kube-proxy and CoreDNS, which kubeadm installs and upgrades
//	decisions       the parameters with which kubeinit builds the cluster, such as the version and the etcd leader
//	journal         kubeinit's log on each host, which records each step that has begun there, for resumption and rollback
//	bundle          an archive of programs and images for air-gapped hosts; the alternative to distribution packages
package upgrade
