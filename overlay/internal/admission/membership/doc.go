// Package membership is the certificate lifecycle of a running gateway: renewal, changes of grants, revocation, key
// rotation, new issuers, ledger replication between issuers, and recovery of the root CA. Package ca signs; this
// package decides when, and talks to the other gateways through the peer API.
//
// # States
//
// The certificate of this gateway is in one of five states (Service.renewIfDue). A renewal makes the certificate fresh.
//
//	STATE     CONDITION                                             THE GATEWAY
//	fresh     less than half of the lifetime is over                does not renew, unless its grants change
//	due       half of the lifetime is over                          renews, with a pause after the last renewal
//	outdated  the root CA was replaced, or the issuing key revoked  renews without that pause
//	expired   the lifetime is over                                  has no peers, and asks through any gateway (expired.go)
//	removed   a revocation covers the gateway                       gets no further certificate
//
// An issuer signs its own certificate, also after that certificate has expired.
package membership
