// Package mesh configures meshd for a cluster. It enrols hosts of sites without a gateway,
// grants and announces pod ranges, and reports the manual steps for sites behind an OpenVPN
// router.
package mesh
