// Package membership is the certificate lifecycle of a running gateway: renewal, changes of grants, revocation, key
// rotation, new issuers, ledger replication between issuers, and recovery of the root CA. Package ca signs; this
// package decides when, and talks to the other gateways through the peer API.
//
// An issuer is a gateway with an issuing key, which the root CA has signed in a delegation. Each issuer has a ledger
// of tickets and members. A removed member stays in the ledger as a tombstone, for which issuers sign revocations.
// A recovery replaces the root CA key and begins a new epoch.
//
// # Terms
//
//	TERM          MEANING
//	round         one pass of the loop in Service.Run, which replicates the ledger
//
// # States
//
// The certificate of this gateway is in one of five states (Service.renewIfDue). A renewal makes the certificate fresh.
//
//	STATE     CONDITION                                             THE GATEWAY
//	fresh     Certificate.RenewalDue lies ahead                     does not renew, unless its grants change
//	due       Certificate.RenewalDue has passed                     renews, with a pause after the last renewal
//	outdated  the root CA was replaced, or the issuing key revoked  renews without that pause
//	expired   the lifetime is over                                  has no peers, and asks through any gateway (expired.go)
//	removed   a revocation covers the gateway                       gets no further certificate
//
// An issuer signs its own certificate, also after that certificate has expired.
package membership
