package record

// Capabilities is a bit set with three kinds of bits: the abilities of a gateway's release, its settings, and its state.
// docs/dev/protocol.md lists the bits by number.
type Capabilities uint64

// Abilities has the bits that every gateway sets. This release only tests which release a peer has, but
// a peer of 0.6.0 tests each bit, and would do without the feature behind a missing bit.
const Abilities Capabilities = 1<<2 | 1<<3 | 1<<4 | 1<<6 | 1<<7 | 1<<8 | 1<<9 | 1<<12 | 1<<14 | 1<<18 | 1<<21 | 1<<24 | 1<<25 |
	1<<28 | 1<<29 | 1<<43 | FollowsDocument | 1<<48 | ReportsReachable | ComparesContents

// The abilities that tell which release has signed a record.
const (
	FollowsDocument  Capabilities = 1 << 44 // only tested in the stored record of this gateway's last run
	ReportsReachable Capabilities = 1 << 58 // missing before 0.6.0
	ComparesContents Capabilities = 1 << 62 // missing in 0.6.0; see Contents
)

// The settings, which follow from a gateway's configuration and platform.
const (
	CarriesData     Capabilities = 1 << 0  // has a device for packets
	Relays          Capabilities = 1 << 1  // forwards for others
	Preshares       Capabilities = 1 << 5  // agrees on preshared keys by ML-KEM
	PropagatesECN   Capabilities = 1 << 13 // does not discard a CE mark of the outer header (RFC 6040), also as a relay
	Metered         Capabilities = 1 << 15 // has an uplink that is paid by volume
	Standalone      Capabilities = 1 << 16 // is not connected to the networks of its site, and reaches them through the mesh
	HasLocalACL     Capabilities = 1 << 20 // enforces local rules or the strict default beside the signed ACL
	HasExitNode     Capabilities = 1 << 35 // sends the internet traffic of its site to an exit node
	Strict          Capabilities = 1 << 45 // denies other organisations by default, and announces later grants only if told to
	HasLocalAllow   Capabilities = 1 << 46 // has a local allow rule
	HasLocalRules   Capabilities = 1 << 47 // has any local rule
	KeepsDefaults04 Capabilities = 1 << 51 // only in a stored record of 0.6.0: the gateway had the defaults of 0.4.0
	AcceptsAES      Capabilities = 1 << 60 // accepts transport messages under AES-256-GCM, in the run that Record.Boot names
	HasHostTunnel   Capabilities = 1 << 61 // has an OpenVPN server or tunnel in place, whose addresses need no grant
)

// The state, which changes while a gateway runs.
const (
	HasWarnings       Capabilities = 1 << 19 // has warnings now, which its organisation can request
	ExitsIPv4         Capabilities = 1 << 22 // forwards IPv4 to the internet; counts only with the role of an exit
	ExitsIPv6         Capabilities = 1 << 23 // forwards IPv6 to the internet; counts only with the role of an exit
	HasLeaves         Capabilities = 1 << 30 // serves leaves, and its directory is not empty
	PolicyUnconfirmed Capabilities = 1 << 31 // rolls back the policy of Record.Policy unless it is confirmed
	PolicyNotInForce  Capabilities = 1 << 49 // has the policy of Record.Policy, and has not installed its rules yet
	Unfiltered        Capabilities = 1 << 50 // forwards packets that no ACL filters, because its rules do not load
	AllowsOutbound    Capabilities = 1 << 59 // the policy of Record.Policy has neither an outbound deny rule nor imports
)
