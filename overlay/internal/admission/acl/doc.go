// Package acl signs an organisation's ACL or document, distributes it among that organisation's gateways, and evaluates it for
// operators (docs/policy.md). Package policy has the language, package policydb the current version, and package
// reconcile enforces it.
//
// # Terms
//
//	TERM         MEANING
//	binding      limits a site name or prefix in an allow rule to its present owner, so that a later owner gets no access
//	disowned     the key that signed a policy is revoked, or is no signer
//	history      the log in the ledger of which file or command has changed which lines of the organisation
//	base         the version of the history from which a file was exported
//	closing      the step of a file that removes access: it revokes members, withdraws grants and cancels tickets
//	opening      the step of a file that adds access: it adds grants and tickets
//
// "The caller holds the keys" means the lock of membership.Service.HoldKeys, which serialises the changes of an issuer.
//
// # States
//
// An issuer applies an organisation file as a transaction, which closes first and opens last (Service.carryOut).
// The transaction is stored, so the issuer repeats its steps after a restart.
//
//	STATE    THE ISSUER                          EVENT                                        NEXT STATE
//	idle                                         a file is committed                          closing
//	closing  revokes, withdraws and cancels      running gateways have renewed, or 15 s pass  signed
//	                                             another issuer has signed since the commit   idle, with an error
//	signed   has put the new policy into effect  running gateways enforce the policy          opening
//	                                             the file adds no grant or ticket             opening
//	                                             other rules replace the policy               idle, with an error
//	opening  adds grants, tickets and issuers    the last step is done                        idle
//
// The transaction also ends with an error if the key of the issuer is replaced or revoked.
// If a concurrent policy discards the policy of a finished file, the issuers withdraw what that file has added (discarded.go).
//
// A policy that was set with FileOptions.ConfirmWithin is on trial at the issuer that signed the policy (trial.go).
//
//	STATE      EVENT                                                                            NEXT STATE
//	confirmed  a policy is signed with ConfirmWithin                                            on trial
//	on trial   a further policy is signed here with ConfirmWithin                               on trial, with a new deadline
//	           Service.Confirm, or any other later policy                                       confirmed
//	           the deadline passes                                                              due
//	due        the issuer withdraws what the files added, and signs the confirmed policy again  confirmed
//
// The states of an issuing key are in the table at signerState.
package acl
