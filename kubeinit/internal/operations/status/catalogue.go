package status

import "github.com/planetmesh/planetmesh/internal/diagnostics/catalogue"

// Catalogue explains the IDs that kubeinit status adds to those of preflight.Catalogue.
func Catalogue() catalogue.Catalogue {
	return catalogue.Catalogue{
		{Subject: "Control plane", Entries: controlPlaneEntries},
		{Subject: "Nodes and their network", Entries: nodeEntries},
		{Subject: "The mesh of the nodes", Entries: meshEntries},
	}
}

var controlPlaneEntries = []catalogue.Entry{{
	Name:  "api-down",
	Cause: "No API server is ready.",
	Fix:   "Fix the other findings first. After a loss of etcd's quorum, run `kubeinit backup`, and then `kubeinit restore --dead`.",
}, {
	Name:  "api-unreachable",
	Cause: "A node does not reach an API server.",
	Fix:   "Run `kubeinit check`, which tests the paths and the ports.",
}, {
	Name:  "component-down",
	Cause: "The API server, controller manager or scheduler of a control plane is not healthy.",
	Fix:   "Read the component's log with the printed command. `kubeinit apply` restores a deleted manifest.",
}, {
	Name:  "address-changed",
	Cause: "The only control plane has another address than at its installation.",
	Fix: "Restore the address, or [move the " +
		"cluster](../kubernetes/operations.md#change-the-address-of-the-only-control-plane).",
}, {
	Name:  "etcd-member",
	Cause: "An etcd member does not answer or has not finished joining, or a control plane is not a member.",
	Fix:   "Run the printed command. If the host is lost, run `kubeinit reset -f FILE HOST --dead`.",
}, {
	Name:  "etcd-alarm",
	Cause: "etcd refuses writes, for example with NOSPACE.",
	Fix:   "Run the printed command, which for NOSPACE is `kubeinit etcd defrag`.",
}, {
	Name:  "etcd-size",
	Cause: "Warning: a database has reached 80 % of its quota.",
	Fix:   "Run `kubeinit etcd defrag`. If most of the database is in use, raise `etcd.quota`.",
}, {
	Name:  "backup-overdue",
	Cause: "The scheduled backup of a control plane is missing, truncated, or three hours late.",
	Fix:   "Run `kubeinit apply`, or start the backup's unit with the printed command.",
}, {
	Name:  "certificate-expires",
	Cause: "A certificate expires within 30 days, or a renewal is unfinished.",
	Fix:   "Run `kubeinit apply`. A CA needs a manual rotation.",
}, {
	Name:  "certificate-damaged",
	Cause: "The file of a certificate is missing, empty or unreadable.",
	Fix:   "Restore the file. Unless the host is the only control plane, you can also reset the host and apply again.",
}}

var nodeEntries = []catalogue.Entry{{
	Name:  "node-missing",
	Cause: "A host of the inventory is not a node.",
	Fix:   "Run `kubeinit apply`.",
}, {
	Name:  "node-unlisted",
	Cause: "A node is not in the inventory.",
	Fix:   "Add the host to the inventory. To remove the node, then run `kubeinit reset -f FILE HOST`.",
}, {
	Name:  "node-not-ready",
	Cause: "A node is not ready.",
	Fix:   "Restart containerd and the kubelet there. After a reinstallation of the host, run `kubeinit apply`.",
}, {
	Name:  "node-pressure",
	Cause: "A node is short of disk space, memory or process IDs, and evicts pods.",
	Fix:   "Free that resource. `kubectl describe node` has the details.",
}, {
	Name:  "unit-down",
	Cause: "A systemd unit of the cluster is stopped, is disabled, has failed or lacks its program.",
	Fix:   "Start the unit with the printed command. `kubeinit apply` restores a program.",
}, {
	Name:  "addon-down",
	Cause: "kube-proxy or the NetworkPolicy engine is unavailable on a node that is up.",
	Fix:   "Look for the cause with `kubectl -n kube-system describe daemonset`.",
}, {
	Name:  "pod-network",
	Cause: "Full-size packets do not pass between the pods of two nodes, or a node or a gateway lacks its routes.",
	Fix:   "Run `kubeinit apply`.",
}, {
	Name:  "service",
	Cause: "A node does not reach DNS or the API through their Services, or CoreDNS does not work.",
	Fix:   "Run `kubeinit apply`. If that fails, follow the printed hint.",
}, {
	Name:  "policy-unenforced",
	Cause: "Nothing enforces the cluster's NetworkPolicies.",
	Fix:   "Set `networkPolicy: true`, and run `kubeinit apply`.",
}, {
	Name:  "port-exposed",
	Cause: "A node with `mesh: node` has open ports that `cluster.expose` lacks. This is a warning for a cluster that never had the filter.",
	Fix:   "Add the printed line `expose:` if the inventory lacks it, and run `kubeinit apply`.",
}, {
	Name:  "not-checked",
	Cause: "Warning: a check could not run.",
	Fix:   "Fix the other findings, and run `kubeinit status` again.",
}}

var meshEntries = []catalogue.Entry{{
	Name:  "mesh-issuer",
	Cause: "No issuer runs. One running issuer, or issuers in only one site, are a warning.",
	Fix:   "Start meshd on an issuer that is down, or run `meshd issuer add` for a host of another site.",
}, {
	Name:  "mesh-unlisted",
	Cause: "A former host is still a member of the mesh.",
	Fix:   "Run `kubeinit apply`, which revokes the host, or list the host again.",
}, {
	Name:  "mesh-addresses",
	Cause: "The addresses in a host's `meshd.yaml` differ from the inventory.",
	Fix:   "Run `kubeinit apply`.",
}, {
	Name:  "mesh-certificate",
	Cause: "A host's mesh certificate is revoked, or expires within 10 days.",
	Fix:   "For a revoked host, run `kubeinit reset -f FILE HOST`, and apply again. Otherwise run `meshd doctor` on the host.",
}, {
	Name:  "mesh-warning",
	Cause: "meshd has a [warning](doctor.md#checks) on a host.",
	Fix:   "Run `meshd doctor` on that host.",
}}
