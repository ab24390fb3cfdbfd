package check

// The headings of the manual for kubeinit status. The checks of one subject are declared together.
const (
	controlPlaneStatusSubject = "Control plane"
	nodeStatusSubject         = "Nodes and their network"
	meshStatusSubject         = "The mesh of the nodes"
)

// The checks under the heading "Control plane".
var (
	APIDown = Status.declare(controlPlaneStatusSubject, Check{
		name:  "api-down",
		cause: "No API server is ready.",
		fix: "Fix the other findings first. After a loss of etcd's quorum, run `kubeinit backup`, and then `kubeinit restore " +
			"--dead`.",
	})
	APIUnreachable = Status.declare(controlPlaneStatusSubject, Check{
		name:  "api-unreachable",
		cause: "A node does not reach an API server.",
		fix:   "Run `kubeinit check`, which tests the paths and the ports.",
	})
	ComponentDown = Status.declare(controlPlaneStatusSubject, Check{
		name:  "component-down",
		cause: "The API server, controller manager or scheduler of a control plane is not healthy.",
		fix:   "Read the component's log with the printed command. `kubeinit apply` restores a deleted manifest.",
	})
	AddressChanged = Status.declare(controlPlaneStatusSubject, Check{
		name:  "address-changed",
		cause: "The only control plane has another address than at its installation.",
		fix:   "Restore the address, or [move the cluster](../kubernetes/operations.md#change-the-address-of-the-only-control-plane).",
	})
	EtcdMember = Status.declare(controlPlaneStatusSubject, Check{
		name:  "etcd-member",
		cause: "An etcd member does not answer or has not finished joining, or a control plane is not a member.",
		fix:   "Run the printed command. If the host is lost, run `kubeinit reset -f FILE HOST --dead`.",
	})
	EtcdAlarm = Status.declare(controlPlaneStatusSubject, Check{
		name:  "etcd-alarm",
		cause: "etcd refuses writes, for example with NOSPACE.",
		fix:   "Run the printed command, which for NOSPACE is `kubeinit etcd defrag`.",
	})
	EtcdSize = Status.declare(controlPlaneStatusSubject, Check{
		name:  "etcd-size",
		cause: "Warning: a database has reached 80 % of its quota.",
		fix:   "Run `kubeinit etcd defrag`. If most of the database is in use, raise `etcd.quota`.",
	})
	BackupOverdue = Status.declare(controlPlaneStatusSubject, Check{
		name:  "backup-overdue",
		cause: "The scheduled backup of a control plane is missing, damaged, or three hours late.",
		fix:   "Run `kubeinit apply`, or start the backup's unit with the printed command.",
	})
	CertificateExpires = Status.declare(controlPlaneStatusSubject, Check{
		name:  "certificate-expires",
		cause: "A certificate expires within 30 days, or a renewal is unfinished.",
		fix:   "Run `kubeinit apply`. A CA needs a manual rotation.",
	})
	CertificateDamaged = Status.declare(controlPlaneStatusSubject, Check{
		name:  "certificate-damaged",
		cause: "The file of a certificate is missing, empty or unreadable.",
		fix:   "Restore the file. Unless the host is the only control plane, you can also reset the host and apply again.",
	})
)

// The checks under the heading "Nodes and their network".
var (
	NodeMissing = Status.declare(nodeStatusSubject, Check{
		name:  "node-missing",
		cause: "A host of the inventory is not a node.",
		fix:   "Run `kubeinit apply`.",
	})
	NodeUnlisted = Status.declare(nodeStatusSubject, Check{
		name:  "node-unlisted",
		cause: "A node is not in the inventory.",
		fix:   "Add the host to the inventory. To remove the node, then run `kubeinit reset -f FILE HOST`.",
	})
	NodeNotReady = Status.declare(nodeStatusSubject, Check{
		name:  "node-not-ready",
		cause: "A node is not ready.",
		fix:   "Restart containerd and the kubelet there. After a reinstallation of the host, run `kubeinit apply`.",
	})
	NodePressure = Status.declare(nodeStatusSubject, Check{
		name:  "node-pressure",
		cause: "A node is short of disk space, memory or process IDs, and evicts pods.",
		fix:   "Free that resource. `kubectl describe node` has the details.",
	})
	UnitDown = Status.declare(nodeStatusSubject, Check{
		name:  "unit-down",
		cause: "A systemd unit of the cluster is stopped, is disabled, has failed or lacks its program.",
		fix:   "Start the unit with the printed command. `kubeinit apply` restores a program.",
	})
	AddonDown = Status.declare(nodeStatusSubject, Check{
		name:  "addon-down",
		cause: "kube-proxy or the NetworkPolicy engine is unavailable on a node that is up.",
		fix:   "Look for the cause with `kubectl -n kube-system describe daemonset`.",
	})
	PodNetwork = Status.declare(nodeStatusSubject, Check{
		name:  "pod-network",
		cause: "Full-size packets do not pass between the pods of two nodes, or a node or a gateway lacks its routes.",
		fix:   "Run `kubeinit apply`.",
	})
	Service = Status.declare(nodeStatusSubject, Check{
		name:  "service",
		cause: "A node does not reach DNS or the API through their Services, or CoreDNS does not work.",
		fix:   "Run `kubeinit apply`. If that fails, follow the printed hint.",
	})
	PolicyUnenforced = Status.declare(nodeStatusSubject, Check{
		name:  "policy-unenforced",
		cause: "Nothing enforces the cluster's NetworkPolicies.",
		fix:   "Set `networkPolicy: true`, and run `kubeinit apply`.",
	})
	PortExposed = Status.declare(nodeStatusSubject, Check{
		name: "port-exposed",
		cause: "A node with `mesh: node` has open ports that `cluster.expose` lacks. This is a warning for a cluster that never had " +
			"the filter.",
		fix: "Add the printed line `expose:` if the inventory lacks it, and run `kubeinit apply`.",
	})
	NotChecked = Status.declare(nodeStatusSubject, Check{
		name:  "not-checked",
		cause: "Warning: a check could not run.",
		fix:   "Fix the other findings, and run `kubeinit status` again.",
	})
)

// The checks under the heading "The mesh of the nodes".
var (
	MeshIssuer = Status.declare(meshStatusSubject, Check{
		name:  "mesh-issuer",
		cause: "No issuer runs. One running issuer, issuers in only one site, or a worker that kubeinit has made an issuer, are a warning.",
		fix:   "Start meshd on an issuer that is down, or run `kubeinit apply`.",
	})
	MeshUnlisted = Status.declare(meshStatusSubject, Check{
		name:  "mesh-unlisted",
		cause: "A former host is still a member of the mesh.",
		fix:   "Run `kubeinit apply`, which revokes the host, or list the host again.",
	})
	MeshAddresses = Status.declare(meshStatusSubject, Check{
		name:  "mesh-addresses",
		cause: "The addresses in a host's `meshd.yaml` differ from the inventory.",
		fix:   "Run `kubeinit apply`.",
	})
	MeshCertificate = Status.declare(meshStatusSubject, Check{
		name:  "mesh-certificate",
		cause: "A host's mesh certificate is revoked, or expires within 10 days.",
		fix:   "For a revoked host, run `kubeinit reset -f FILE HOST`, and apply again. Otherwise run `meshd doctor` on the host.",
	})
	MeshWarning = Status.declare(meshStatusSubject, Check{
		name:  "mesh-warning",
		cause: "meshd has a [warning](doctor.md#checks) on a host.",
		fix:   "Run `meshd doctor` on that host.",
	})
)
