package preflight

import (
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// ReportVersion is the version of the JSON form of Report. It changes when a field changes its meaning or is removed, and
// not when a field is added.
const ReportVersion = 1

// Report holds the facts of the hosts and the measurements between them. It is plain data, which [Findings] evaluates.
type Report struct {
	Version int           `json:"version"`
	Cluster string        `json:"cluster"`
	Began   time.Time     `json:"began"`
	Took    time.Duration `json:"tookNanos"`
	Hosts   []HostReport  `json:"hosts"` // in the order of the inventory
	// Pairs has both directions of each pair of nodes and load balancers. They are sorted by From and then by To, in the
	// order of the inventory.
	Pairs []Pair `json:"pairs"`
	// Outside has the pairs of hosts that have yet to join the mesh. These pairs only say whether datagrams reach the UDP
	// port of meshd, at the hosts' SSH addresses.
	Outside []Pair `json:"outside,omitempty"`
}

// HostReport holds the facts of one host and the results of its agent, or the reasons why those are missing.
type HostReport struct {
	Name string `json:"name"`
	Site string `json:"site"`
	// Error says why the host is not usable over SSH. It is empty for a usable host.
	Error string `json:"error,omitempty"`
	// Reason classifies Error, and Fix is the command that removes the cause. Each is empty if unknown.
	Reason Reason `json:"reason,omitempty"`
	Fix    string `json:"cure,omitempty"`
	// Facts are nil if they could not be read; FactsError says why.
	Facts      *facts.Facts `json:"facts,omitempty"`
	FactsError string       `json:"factsError,omitempty"`
	// Agent is nil if no agent has started. AgentError says why the agent did not start, or why it failed later.
	// Both are empty for a host that needs no agent.
	Agent      *AgentReport `json:"agent,omitempty"`
	AgentError string       `json:"agentError,omitempty"`
	// NoAgent says that the agent's binary could not be put on the host.
	NoAgent bool `json:"noAgent,omitempty"`
}

// AgentReport is what an agent found out about its own host.
// The agent listens on the free TCP ports that the cluster will need, so that the other hosts can test those ports.
type AgentReport struct {
	ProbePort uint16   `json:"probePort"`           // UDP
	Listening []uint16 `json:"listening,omitempty"` // TCP ports that were free, and on which the agent listens
	Busy      []uint16 `json:"busy,omitempty"`      // TCP ports that other processes use
	Failed    []string `json:"failed,omitempty"`    // why further ports could not be opened
	// Duplicates are hardware addresses of other machines with the node address.
	Duplicates []string `json:"duplicates,omitempty"`
	ClockError string   `json:"clockError,omitempty"` // why the host's date is not known
	// Fsync is the 99th percentile of the time that FsyncCount small writes took to reach the disk of Options.FsyncDir.
	// It is 0 if the measurement failed, and FsyncError then says why.
	Fsync      time.Duration `json:"fsyncNanos,omitempty"`
	FsyncCount int           `json:"fsyncCount,omitempty"`
	FsyncError string        `json:"fsyncError,omitempty"`

	ahead time.Duration // how far the host's date command is ahead of its kernel's clock
}

// RTT is a distribution of round trips.
type RTT struct {
	Min time.Duration `json:"minNanos"`
	P50 time.Duration `json:"p50Nanos"`
	P90 time.Duration `json:"p90Nanos"`
	P99 time.Duration `json:"p99Nanos"`
	Max time.Duration `json:"maxNanos"`
}

// Pair holds the measurements of the path from one host to another. The round-trip time is the same for both
// directions. All other fields describe this direction only.
type Pair struct {
	From string `json:"from"`
	To   string `json:"to"`
	// Error says why the pair could not be measured, in whole or in part: an agent that
	// did not answer in time, for example. That says nothing about the network.
	Error string `json:"error,omitempty"`
	// Sent and Received count the datagrams of this direction, and Reordered those that arrived out of order. Sent is 0
	// if the counts are unknown.
	Sent      int `json:"sent"`
	Received  int `json:"received"`
	Reordered int `json:"reordered,omitempty"`
	// Answered is how many round trips RTT describes; RTT is nil if none.
	Answered int  `json:"answered"`
	RTT      *RTT `json:"rtt,omitempty"`
	// SendError is why the kernel of From refused to send, such as "network is
	// unreachable".
	SendError string `json:"sendError,omitempty"`
	// MTU is the length of the largest IP packet that arrives, or 0 if unknown. Assumed is the path MTU that the kernel of
	// From assumes after the probes. Link is the MTU of the interface, and is 0 if the path MTU was not measured.
	// If Assumed exceeds MTU, the path drops large packets without an ICMP error (a PMTU black hole).
	MTU     int `json:"mtu,omitempty"`
	Assumed int `json:"assumedMTU,omitempty"`
	Link    int `json:"linkMTU,omitempty"`
	// Hops is the number of routers on the path, or -1 if unknown.
	Hops int `json:"hops"`
	// Offset is how far the clock of To is ahead of the clock of From, or nil if unknown. OffsetError is the largest
	// possible error of Offset.
	Offset      *time.Duration `json:"offsetNanos,omitempty"`
	OffsetError time.Duration  `json:"offsetErrorNanos,omitempty"`
	// SeenAs is the source address with which packets of From arrive.
	SeenAs netip.Addr        `json:"seenAs,omitzero"`
	Ports  []probe.PortCheck `json:"ports,omitempty"` // the TCP ports of To that were tried, in ascending order
}

// Loss is the share of datagrams that did not arrive; ok is false if it is not known.
func (p *Pair) Loss() (loss float64, ok bool) {
	if p.Sent == 0 {
		return 0, false
	}
	return 1 - float64(p.Received)/float64(p.Sent), true
}

// Host returns the host of that name, nil if there is none.
func (r *Report) Host(name string) *HostReport {
	for i := range r.Hosts {
		if r.Hosts[i].Name == name {
			return &r.Hosts[i]
		}
	}
	return nil
}

// Pair returns the pair of that direction, nil if there is none.
func (r *Report) Pair(from, to string) *Pair {
	for i := range r.Pairs {
		if r.Pairs[i].From == from && r.Pairs[i].To == to {
			return &r.Pairs[i]
		}
	}
	return nil
}
