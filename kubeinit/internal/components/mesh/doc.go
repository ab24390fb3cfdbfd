// Package mesh configures meshd for a cluster. It enrols hosts of sites without a gateway,
// grants and announces pod ranges, and reports the manual steps for sites behind an OpenVPN
// router.
//
// meshd is the daemon of the WireGuard mesh. kubeinit controls it by running its command line on the hosts.
//
// Terms of the mesh:
//
//   - A gateway runs meshd for a whole site (inventory.MeshMeshd). kubeinit does not install gateways.
//   - A member is a host of a site without a gateway (inventory.MeshNode), and runs meshd itself. To meshd, a member is a
//     gateway and a site of its own, both with the host's name.
//   - An issuer is a gateway or member that issues tickets and certificates. A ticket is a single-use secret for joining.
//   - A grant is a prefix in a mesh certificate. meshd may announce only granted prefixes.
//   - The ledger is an issuer's list of the members with their grants, and of its tickets.
//   - The founder is the member on which kubeinit creates ("founds") the mesh if the inventory has no gateways. The founder
//     is the first issuer, and has the root CA key, which appoints further issuers.
//   - The recovery secret lets its holder replace a lost root CA. The operator's workstation stores that secret.
//
// Terms of kubeinit:
//
//   - The decisions are the values that kubeinit has derived for the cluster. They include a pod block for each site, and a
//     pod range for each node.
//   - A lent node is a worker outside the inventory, which its owner installs with an invitation.
//   - An action is a phase.Action: Observe reports what differs, Apply makes the change, Verify checks the result, and Undo
//     rolls back from the host's journal of changes. A step is an action on one host.
package mesh
