// Package trust is the PKI of a mesh: the root CA (genesis and authority), intermediate CAs
// (delegations), gateway certificates and their chains, prefix ownership, tickets and enrolment,
// revocations, introductions (docs/dev/protocol.md, section 2).
//
// The authority, which is the root CA key, signs a Delegation for each issuer. An issuer signs a Certificate for each
// gateway. A gateway presents both objects as its Chain, and peers verify the Chain against the Root of the mesh.
// An epoch is a generation of the root CA key; a recovery replaces that key and begins the next epoch.
//
// Other terms:
//   - An object is the encoded and usually signed form of a value; see package wire. The genesis is the first object
//     of a mesh, and has the first root CA key.
//   - A multi-party root CA has several keys, of which a majority must sign. Each such signature is an endorsement.
//   - The redeemer of a ticket is the issuer that exchanges it for a certificate.
//   - The founder's organisation has the empty name in a Delegation.
//
// The package is pure: times are arguments, and it performs no I/O. A decoded object keeps its exact bytes,
// because signatures and hashes cover those bytes.
package trust
