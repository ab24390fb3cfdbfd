package peerapi

import (
	"encoding/json"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
	"github.com/planetmesh/planetmesh/planet"
)

// The operations, by the package that implements them.
const (
	// Package membership.
	OpRenew     = "renew"     // requests the next certificate from an issuer
	OpRotate    = "rotate"    // requests the next certificate for a new identity key; Object is that key and its signature
	OpWidened   = "widened"   // tells a gateway to fetch a certificate with a wider grant
	OpLedger    = "ledger"    // replicates the ledger between issuers
	OpLeave     = "leave"     // tells an issuer that the sender leaves the mesh
	OpCandidate = "candidate" // requests the public half of a new issuing key
	OpAppoint   = "appoint"   // delivers the delegation of that key

	OpRenewExpired = "renew-expired" // forwards a renewal request (Object) to an issuer; the response has the reply

	// Package psk.
	OpEncapsulate = "encapsulate" // sends an ML-KEM-768 encapsulation key; the response has the ciphertext
	OpPreshare    = "preshare"    // confirms that the ciphertext has arrived

	// Package measure.
	OpRow     = "row"     // requests the state of the paths to all other gateways
	OpHosts   = "hosts"   // requests pings to hosts
	OpMeasure = "measure" // requests latency, loss or bandwidth to all other sites

	// Package diagnose.
	OpTime  = "time"  // requests the time of the host's clock
	OpTrace = "trace" // asks whether a warning of the destination's gateway may stop Flow

	OpObserve  = "observe"  // asks the destination's gateway to observe the packets of Flow; the response has a token
	OpObserved = "observed" // ends the observation with Token, and requests its result

	// Package overview.
	OpFindings = "findings" // requests the warnings and notes, within an organisation; Object of the response has them in JSON

	// Package wanemu.
	OpImpair = "impair" // changes and lists impairments

	// Package names.
	OpNames   = "names"   // requests the zone whose SHA-256 is Object
	OpResolve = "resolve" // passes a DNS query (Object) to the DNS server of the receiver's site, or to an exit node

	// Package acl.
	OpSettings = "settings" // requests the attached peers and local rules, within an organisation; Object of the response has lines in JSON
	OpPolicy   = "policy"   // requests the signed ACL, within an organisation
	OpSigners  = "signers"  // requests the versions of signer lists from number Since on; Version is the next Since, or zero
	OpRollback = "rollback" // gives the receiver its own earlier record (Object), which has a later ACL than its current record
	OpVerdict  = "verdict"  // evaluates the ACL for a flow
	OpPingable = "pingable" // asks which of Hosts the gateway whose ID is Object may ping

	// Package replicate.
	OpAcknowledge = "acknowledge" // gives an issuer the sender's record (Object), which acknowledges an ACL

	// Package leaves.
	OpWatch    = "watch"    // waits at a home gateway for what is new after Since
	OpRegister = "register" // delivers the record of a leaf (Object) to a home gateway
	OpConnect  = "connect"  // requests the records for Host, and has those members open a session with the sender

	// Package teardown.
	OpReachable = "reachable" // asks which programs of a list of IDs (Object) answer the receiver's probes

	// Package connsync.
	OpFlows      = "flows"      // requests the flows in the conntrack table, within a site
	OpForwarding = "forwarding" // asks whether the traffic of the last seconds has passed, within a site
)

// MaxHosts is the maximum length of Request.Hosts.
const MaxHosts = 256

// Request is the wire format of all requests. Each operation uses only a few fields, and JSON omits the other fields.
type Request struct {
	Op     string                  `json:"op"`
	Hosts  []netip.Addr            `json:"hosts,omitempty"`
	Impair meshtypes.ImpairRequest `json:"impair,omitzero"`
	Survey planet.Survey           `json:"survey,omitzero"`

	Object   []byte         `json:"object,omitempty"` // a hash, a key or a delegation
	Cursor   string         `json:"cursor,omitempty"` // OpLedger: the cursor of the last page that the sender has merged
	Back     bool           `json:"back,omitempty"`   // the receiver should send the same request in return
	Flow     meshtypes.Flow `json:"flow,omitzero"`
	Carried  []byte         `json:"carried,omitempty"`  // OpAppoint: keys of the certificate chains that are carried over, 32 bytes each
	Token    uint32         `json:"token,omitempty"`    // OpObserved: the token from the response to OpObserve
	Copies   bool           `json:"copies,omitempty"`   // OpFlows: also the entries that the receiver has copied
	Stopping bool           `json:"stopping,omitempty"` // OpFlows: the receiver copies the sender's entries instead
	Host     string         `json:"host,omitempty"`     // a name, an address or a gateway ID
	Since    uint64         `json:"since,omitempty"`    // Version of the last response

	Forwarding ForwardingQuery `json:"forwarding,omitzero"`
}

// Response is the wire format of all responses. API sets V, the protocol version, and Error. The handler sets the fields
// that its operation uses.
type Response struct {
	V           int    `json:"v"`
	Error       string `json:"error,omitempty"`
	Cells       []Cell `json:"cells,omitempty"`
	Delegation  string `json:"delegation,omitempty"`  // base64
	Certificate string `json:"certificate,omitempty"` // base64

	Impairments []meshtypes.ImpairmentStatus `json:"impairments,omitempty"`
	Series      []planet.Series              `json:"series,omitempty"`

	Object  []byte            `json:"object,omitempty"` // a public key, a ciphertext, a revocation or an ACL
	Ledger  json.RawMessage   `json:"ledger,omitempty"`
	Verdict meshtypes.Verdict `json:"verdict,omitzero"`
	Hosts   []netip.Addr      `json:"hosts,omitempty"`

	Time  time.Time `json:"time,omitzero"`
	Trace Trace     `json:"trace,omitzero"`

	Flows      []TrackedFlow  `json:"flows,omitempty"`
	Forwarding *[2]Forwarding `json:"forwarding,omitempty"` // IPv4 and IPv6

	Records [][]byte `json:"records,omitempty"`
	Version uint64   `json:"version,omitempty"` // the value for Since in the next request
	Sites   []string `json:"sites,omitempty"`   // OpWatch: the sites that have leaves, if they have changed
}

// Forwarding is what has happened in the last seconds to the traffic of one address family at a gateway. The gateways of
// a site ask each other with OpForwarding, to find a gateway that answers probes but does not forward.
type Forwarding struct {
	Works bool `json:"works,omitempty"` // packets have passed in both directions
	Sends bool `json:"sends,omitempty"` // packets have passed into the mesh
	Fails bool `json:"fails,omitempty"` // the traffic has failed, or the gateway yields

	Test *ForwardingTest `json:"test,omitempty"` // set if the query has asked for a test
}

// ForwardingQuery is the argument of OpForwarding.
type ForwardingQuery struct {
	Test       bool           `json:"test,omitempty"`       // the receiver runs the forwarding test
	IPv6       bool           `json:"ipv6,omitempty"`       // the family of the test
	Neighbours []netip.Addr   `json:"neighbours,omitempty"` // hosts that leave the sender's ARP requests or solicitations unanswered
	Misrouted  []netip.Prefix `json:"misrouted,omitempty"`  // prefixes that route through the sender, although it is their standby
}

// ForwardingTest is the result of the forwarding test.
type ForwardingTest struct {
	DropsAll bool `json:"dropsAll,omitempty"` // a forward chain drops all new connections in one direction
	Passes   bool `json:"passes,omitempty"`   // test packets of both directions have passed
	Reaches  bool `json:"reaches,omitempty"`  // one of the query's neighbours has answered
}

// TrackedFlow is a conntrack entry of a TCP connection or a UDP flow.
type TrackedFlow struct {
	From    netip.AddrPort `json:"from"`
	To      netip.AddrPort `json:"to"`
	TCP     bool           `json:"tcp,omitempty"`
	Seconds uint32         `json:"seconds"`           // the time until the entry expires
	Replied bool           `json:"replied,omitempty"` // UDP only: the sender has forwarded both directions
	Parent  TrackedParent  `json:"parent,omitzero"`   // the connection for which a conntrack helper has expected the flow
}

// TrackedParent identifies a connection as a TrackedFlow does.
type TrackedParent struct {
	From netip.AddrPort `json:"from"`
	To   netip.AddrPort `json:"to"`
	TCP  bool           `json:"tcp,omitempty"`
}

// Trace is what a gateway knows about a flow to its site. It answers OpTrace, OpObserve and OpObserved. A gateway of
// another organisation gets only Blocked.
type Trace struct {
	Blocked bool       `json:"blocked,omitempty"` // the gateway may drop the flow or its replies
	Checks  []string   `json:"checks,omitempty"`  // the names of the checks that have set Blocked
	Absent  bool       `json:"absent,omitempty"`  // the destination does not answer ARP or NDP
	NextHop netip.Addr `json:"nextHop,omitzero"`  // the address to which the destination must send its replies

	Token    uint32     `json:"token,omitempty"`   // answers OpObserve; the fields below answer OpObserved
	Arrived  bool       `json:"arrived,omitempty"` // a packet has come out of the tunnel
	Replied  bool       `json:"replied,omitempty"` // a reply has entered the tunnel
	Local    bool       `json:"local,omitempty"`   // the destination is the gateway itself
	Findings []Observed `json:"findings,omitempty"`
}

// Observed is a finding about an observed flow. Unlike a local finding, it has no text that says how to fix the problem,
// so that no peer can suggest a command to the operator.
type Observed struct {
	Check check.Check `json:"check"`
	Note  bool        `json:"note,omitempty"`
	Cause string      `json:"cause"`
}

// Cell is the state of the path from the answering gateway to one destination, which is a gateway or a host. It is the
// wire form of core.MatrixCell.
type Cell struct {
	Gateway string        `json:"gateway,omitempty"` // the gateway's ID
	Host    netip.Addr    `json:"host,omitzero"`
	State   string        `json:"state"`
	RTT     time.Duration `json:"rttNanos,omitempty"`
	Relayed bool          `json:"relayed,omitempty"`
	Loss    *float64      `json:"loss,omitempty"`
}
