package oracle

import "time"

// Exclusion is a case in which a promise cannot be kept. docs/dev/simulator.md explains each.
type Exclusion string

// The exclusions of Removal, Ownership, TicketUse and Bounded.
const (
	RemovalUnknown Exclusion = "removal: no reachable gateway knows of it"
	RemovalExpired Exclusion = "removal: older than 13 months, and no reachable issuer has it in its ledger"
	RemovalUnsaved Exclusion = "removal: a crash came before the retry of a failed write"
	RemovalUndone  Exclusion = "removal: a recovery missed it, and no issuer can fetch it from the former one"
	RemovalClock   Exclusion = "removal: a gateway never had the revocation, and its clock is set back before the certificate's end"
	GrantUnknown   Exclusion = "prefix granted twice: no reachable issuer knew of the first grant"
	GrantUndone    Exclusion = "grant or release: unknown to the gateway that ran a recovery"
	LeaseKept      Exclusion = "ephemeral members stay in a ledger: another issuer is missing, or its own key was replaced"
	UseUnknown     Exclusion = "ticket: no reachable gateway knew of its use or cancellation"
)

// The exclusions of Renewal.
const (
	NoIssuer      Exclusion = "no issuer is reachable"
	Faulty        Exclusion = "its disk is full, or its clock or its issuer's is wrong"
	AwayTooLong   Exclusion = "expired for more than a year"
	FromTheFuture Exclusion = "certified by a clock that was more than four weeks ahead"
	StoppedAhead  Exclusion = "stopped while its clock was far ahead: starts once the stored time is removed"
	NameTwice     Exclusion = "its name was given twice by partitioned issuers"
	OldKeys       Exclusion = "restored from before its key rotation"
	NotRecovered  Exclusion = "unknown to the gateway that ran a recovery"
	RotatedBehind Exclusion = "rotated its keys, and a recovery did not know the new ones"
	StolenOffline Exclusion = "offline during a recovery with --stolen"
	StolenBackup  Exclusion = "restored from before a recovery with --stolen"
	EphemeralEnd  Exclusion = "ephemeral, and stopped, cancelled or without its issuer"

	replaced Exclusion = "replaced" // as intended: not counted
)

// The product's documented limits. They are repeated here on purpose.
const (
	day = 24 * time.Hour
	// renewedAfter is the least time between two renewals, and fresh is what remains at least of a certificate that is renewed.
	renewedAfter = 14 * day
	fresh        = lifetime - 16*day
	// grace is how long after its certificate has expired a member renews by itself.
	grace = 365 * day
	// future is the time left on a certificate that begins so late that all others look expired to its holder.
	future = 2*lifetime - 2*day
	// retention is how long after a member's last certificate, or its removal, nothing of it is stored.
	retention = lifetime + 420*day
	// revocationLasts is how long gateways keep a revocation. After that only the issuers' ledgers have the removal.
	revocationLasts = lifetime + 365*day
	// lifetime is how long a certificate lasts.
	lifetime = 396 * day
	// writeRetry is how soon a failed write is repeated: after 5 s, and a short delay that merges writes.
	writeRetry = 5100 * time.Millisecond
	// ephemeralGone is how long after it has stopped an ephemeral member has disappeared.
	ephemeralGone = 30 * time.Minute
)
