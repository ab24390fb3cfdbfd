// Package mesh configures meshd for a cluster. It enrols hosts of sites without a gateway,
// grants and announces pod ranges, and reports the manual steps for sites behind an OpenVPN
// router.
//
// A host of a site without a gateway (inventory.MeshNode) runs meshd itself, and this package calls that host a member.
// An issuer is a gateway or member that issues tickets and certificates. If the inventory has no gateways, kubeinit
// founds the mesh on a member, which then has the root CA key.
package mesh
