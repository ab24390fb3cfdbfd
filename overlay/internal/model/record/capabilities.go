package record

// Capabilities is a bit set with three kinds of bits: the abilities of a gateway's release, its settings, and its state.
// docs/dev/protocol.md lists the bits by number.
type Capabilities uint64

// The abilities of a release. A gateway that lacks one of these bits runs an earlier release.
const (
	// Since 0.2.0:

	Reassembles    Capabilities = 1 << 2 // reassembles fragmented packets
	Rests          Capabilities = 1 << 3 // tolerates infrequent probes on an idle path
	Recovers       Capabilities = 1 << 4 // renews at any issuer, and accepts new epochs while it runs
	EnforcesACL    Capabilities = 1 << 6 // follows the policy of its organisation
	ReportsFailure Capabilities = 1 << 7 // as a standby, reports the failure of the active gateway to all peers

	// Since 0.3.0:

	Tombstones     Capabilities = 1 << 8  // keeps trust.RevocationQuota revocations, and replicates its issuer database in pages
	ReportsDefects Capabilities = 1 << 9  // answers framed probes, follows defects in replies, tries both preshared keys if in doubt
	RenewsPooled   Capabilities = 1 << 12 // as an issuer, keeps Ephemeral and Address of a certificate when it renews
	KnowsMetered   Capabilities = 1 << 14 // sends and expects few probes on an idle path if either end is Metered

	// Since 0.4.0:

	RenewsRoles     Capabilities = 1 << 18 // as an issuer, keeps the roles of a certificate when it renews
	CopiesAllFlows  Capabilities = 1 << 21 // hands over conntrack entries whatever their ports
	RelayData       Capabilities = 1 << 24 // accepts relayed transport messages whose seal leaves out the payload
	ComparesDigests Capabilities = 1 << 28 // compares records in buckets, and reads digests of up to 4 MiB
	KnowsLeaves     Capabilities = 1 << 29 // accepts the certificates of leaves, and sessions with them

	// Since 0.5.0:

	SharesDomains   Capabilities = 1 << 43 // as an issuer, keeps a domain that several sites are granted
	FollowsDocument Capabilities = 1 << 44 // follows signer lists, revoked issuing keys and the imports of its organisation
	ExtendedACL     Capabilities = 1 << 48 // enforces outbound rules, the destinations internet and dns, and the holders of prefixes

	// Since 0.6.0:

	ReportsReachable Capabilities = 1 << 58 // tells a peer whether a program answers its probes
)

// Abilities has the bits that every gateway of this release sets.
const Abilities = Reassembles | Rests | Recovers | EnforcesACL | ReportsFailure |
	Tombstones | ReportsDefects | RenewsPooled | KnowsMetered |
	RenewsRoles | CopiesAllFlows | RelayData | ComparesDigests | KnowsLeaves |
	SharesDomains | FollowsDocument | ExtendedACL |
	ReportsReachable

// The settings, which follow from a gateway's configuration and platform. A release from before a bit never sets that bit.
const (
	CarriesData     Capabilities = 1 << 0  // has a device for packets
	Relays          Capabilities = 1 << 1  // forwards for others
	Preshares       Capabilities = 1 << 5  // agrees on preshared keys by ML-KEM
	PropagatesECN   Capabilities = 1 << 13 // does not discard a CE mark of the outer header (RFC 6040), also as a relay
	Metered         Capabilities = 1 << 15 // has an uplink that is paid by volume
	Standalone      Capabilities = 1 << 16 // is not connected to the networks of its site, and reaches them through the mesh
	HasLocalACL     Capabilities = 1 << 20 // enforces local rules or the strict default beside the signed ACL
	PipelinesDNS    Capabilities = 1 << 25 // answers DNS queries on a stream of type 7
	HasExitNode     Capabilities = 1 << 35 // sends the internet traffic of its site to an exit node
	Strict          Capabilities = 1 << 45 // denies other organisations by default, and announces later grants only if told to
	HasLocalAllow   Capabilities = 1 << 46 // has a local allow rule
	HasLocalRules   Capabilities = 1 << 47 // has any local rule
	KeepsDefaults04 Capabilities = 1 << 51 // only in a stored record of 0.6.0: the gateway had the defaults of 0.4.0
)

// The state, which changes while a gateway runs.
const (
	HasWarnings       Capabilities = 1 << 19 // has warnings now, which its organisation can request
	ExitsIPv4         Capabilities = 1 << 22 // forwards IPv4 to the internet; counts only with the role of an exit
	ExitsIPv6         Capabilities = 1 << 23 // forwards IPv6 to the internet; counts only with the role of an exit
	HasLeaves         Capabilities = 1 << 30 // serves leaves, and its directory is not empty
	PolicyUnconfirmed Capabilities = 1 << 31 // rolls back the policy of Record.Policy unless it is confirmed
	PolicyNotInForce  Capabilities = 1 << 49 // has the policy of Record.Policy, and has not installed its rules yet
	Unfiltered        Capabilities = 1 << 50 // forwards packets that no ACL filters, as with keepHost or a flowtable
	AllowsOutbound    Capabilities = 1 << 59 // the policy of Record.Policy has neither an outbound deny rule nor imports
)
