package oracle

import "time"

// Exclusion is a case in which a promise cannot be kept. docs/simulator.md explains each.
type Exclusion string

// The exclusions of Removal, Ownership and TicketUse.
const (
	RemovalUnknown  Exclusion = "removal: no reachable gateway knows of it"
	RemovalPrevious Exclusion = "removal: the previous release drops it after 30 days or a recovery"
	GrantUnknown    Exclusion = "prefix granted twice: no reachable issuer knew of the first grant"
	UseUnknown      Exclusion = "ticket: no reachable gateway knew of its use or cancellation"
)

// The exclusions of Renewal.
const (
	NoIssuer      Exclusion = "no issuer is reachable"
	Faulty        Exclusion = "its disk is full, or its clock or its issuer's is wrong"
	ExpiredOld    Exclusion = "expired, and it or every reachable issuer runs the previous release"
	AwayTooLong   Exclusion = "expired for more than a year"
	NameTwice     Exclusion = "its name was given twice by issuers that could not reach each other"
	OldKeys       Exclusion = "restored from before its key rotation"
	NotRecovered  Exclusion = "unknown to the gateway that ran a recovery"
	StolenOffline Exclusion = "offline during a recovery with --stolen"
	EphemeralEnd  Exclusion = "ephemeral, and stopped, cancelled or without its issuer"

	replaced Exclusion = "replaced" // as intended: not counted
)

// The product's documented limits. They are repeated here on purpose.
const (
	day = 24 * time.Hour
	// fresh is what remains at least of a certificate of 30 days that is renewed at half its lifetime.
	fresh = 14 * day
	// grace is how long after its certificate has expired a member renews by itself.
	grace = 365 * day
	// previousRemoval is how long the previous release keeps a revocation.
	previousRemoval = 30 * day
	// ephemeralGone is how long after it has stopped an ephemeral member has disappeared.
	ephemeralGone = 30 * time.Minute
)
