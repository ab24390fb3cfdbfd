// Package ca is the certificate authority of a mesh, without any network. Init creates the root CA ("authority").
// Issuer is an intermediate CA: it makes and redeems tickets, signs certificates and revocations, and keeps a ledger
// of the names and prefixes that it has assigned. SigningRequest goes to root CA keys that are kept offline.
//
// Package enrol brings join requests here, and package membership brings renewals and the ledgers of other issuers.
//
// # Terms
//
//	TERM        MEANING
//	row         an entry of the ledger; a change is a partial row that table.merge joins with the stored row
//	origin      the identity key with which a gateway joined; the key of its row, also after a key rotation
//	shown       a member has used a certificate in a record or a renewal request, and so has received the certificate
//	holder      the live member with the highest generation among the members with one name
//	successor   a new machine that was certified with the name of a member, in order to replace that member
//	tombstone   the row of a member that was removed or replaced
//	term        the epoch of a root CA key plus 1 (docs/dev/protocol.md), so that a stored 0 means "never"
//	lease       the name and address that a reusable, ephemeral or pooled ticket has given to an identity
//	slot        one name of a ticket, with one address if the ticket has a pool
//	owner       the issuer that has made a ticket
//
// The rows have these counters.
//
//	FIELD              MEANING
//	member.Generation  the highest generation that an issuer has signed for the member
//	member.From        the generation of the certificate from which the row has its name, site and identity
//	grant.Shown        the highest generation with the prefix that the member has shown; 0 if there is none
//	grant.Turn         orders the changes of one grant; even while the prefix is granted, odd while it is withdrawn
//	grant.Number       the grant number in certificates; if grants conflict, the lower number wins
//	grant.After        the highest number that was withdrawn before the operator granted the prefix again
//
// # States
//
// The ledger has a row for each permanent member and for each ticket. Issuers merge their rows with the join methods of
// entry.go. A member is in one of four states, and the last two states are tombstones.
//
//	STATE      TEST ON member   EVENT                                    NEXT STATE
//	certified  live, !Ran       the gateway shows its certificate        running
//	running    live, Ran        a later machine with the same name runs  replaced
//	                            the gateway is removed, or leaves        removed
//	replaced   ended, !removed  the gateway recovers the root CA         running
//	removed    removed          the gateway recovers the root CA         running
//
// A certified member can also be replaced or removed before it has run. prune.go says when a tombstone is deleted.
// An ephemeral member holds its name and address by a lease (lease.go).
//
// Each prefix of a member is in one of three states.
//
//	STATE      TEST ON grant           EVENT                                           NEXT STATE
//	granted    !withdrawn, Shown == 0  the member shows a certificate with the prefix  shown
//	                                   the operator withdraws the prefix               withdrawn
//	shown      !withdrawn, Shown != 0  the operator withdraws the prefix               withdrawn
//	withdrawn  withdrawn               the operator grants the prefix again            granted
//
// A ticket begins as open, and reserves its name and prefixes while it is open (ledger.open). Four events end that state.
//
//	EVENT                                       NEXT STATE  FIELDS OF ledgerTicket
//	a gateway redeems the last use              spent       Identity or Redeemed is set
//	the lifetime ends                           expired     Expiry has passed
//	the operator cancels the ticket             cancelled   Cancelled
//	the issuer that made the ticket is removed  orphaned    By names a tombstone
package ca
