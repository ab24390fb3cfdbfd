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
//   - An organisation is a part of the mesh with its own issuers and address ranges. The founder's organisation is the
//     one that created the mesh. Its name in a Delegation is empty.
//   - The identity of a gateway is its Ed25519 key. Its record is its signed announcement to the mesh.
//   - A grant is a prefix that a certificate lets the gateway announce.
//   - A ticket is a join token, and its redeemer is the issuer that exchanges the ticket for a certificate.
//   - The ledger is the database in which issuers keep their tickets, gateways and grants.
//   - An ephemeral gateway is a member only while it runs. A leaf is an ephemeral gateway that takes no part in gossip.
//   - A multi-party root CA has several keys, of which a majority must sign. Each such signature is an endorsement.
//
// The package is pure: times are arguments, and it performs no I/O. A decoded object keeps its exact bytes,
// because signatures and hashes cover those bytes.
package trust
