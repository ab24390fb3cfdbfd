// Package mesh configures meshd for a cluster. It enrols hosts of sites without a gateway,
// grants and announces pod ranges, and reports the manual steps for sites behind an OpenVPN
// router.
//
// kubeinit controls meshd by running its command line on the hosts. It installs meshd on members (inventory.MeshNode),
// but not on gateways (inventory.MeshMeshd). If the inventory has no gateways, kubeinit founds the mesh on a member.
package mesh
