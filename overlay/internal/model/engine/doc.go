// Package engine decides which peers and routes a gateway should have. It is a
// pure function: [Compute] turns what is known (verified announcements, the
// configuration, measurements) into a [Desired] state, and [Diff] turns two
// such states into the smallest ordered list of changes. Nothing here looks at the
// clock, at the host or at the network, so a test can reproduce every decision.
//
// # Terms
//
//   - An announcement is what a gateway's signed record says: its keys, its grants and its routes.
//   - The overlay block is the IPv6 prefix from which each gateway has its own address in the mesh, its overlay address.
//   - A claim ranks a grant against overlapping grants.
//
// # Who owns a prefix
//
// Ownership follows from grants alone, never from which gateway announces a prefix or answers probes.
// A site is identified by its organisation and its name. If the grants of two sites overlap, the site with
// the better claim wins (docs/dev/protocol.md, section 2). Every route of the losing site that overlaps the
// winning grant is left out on all gateways, and is shown as a [Conflict].
// The claim of a site to a prefix is the best claim among the grants of its gateways that cover the prefix.
// So two routes of different sites never overlap, unless the accept list asks for both.
//
// # Which gateway of a site
//
// If several gateways of one site announce the same prefix, a gateway that answers probes is preferred,
// then the lower priority value, then the lower gateway ID. Gateways with the same measurements therefore
// make the same choice. If no gateway answers, the best gateway stays in use, so that traffic for an
// unreachable site ends in the overlay and does not leak to the default route.
//
// # What is never installed
//
//   - A route outside of the grants of the gateway that announces it.
//   - A route of this gateway's own site, except between the site and its standalone members (package site).
//   - A route that overlaps the overlay block, or a prefix that this gateway's own site announces.
//   - The prefixes in [Inputs].Local.
//   - A route that the [ImportFilter] refuses.
//   - A route of a peer whose path is not proven. If only the path is missing, the prefix is in [Desired].Held.
package engine
