package probe

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"
)

// The coordinator first sends Setup to each agent, and learns the agent's probe port from the reply Ready. It then sends
// Peers, which tells the agent how to reach the others. After that, the coordinator sends jobs. Jobs run concurrently, so
// their replies can arrive in any order, and the coordinator matches them by ID.

// protocolVersion is part of every request and reply. Both ends are the same binary, so neither supports an older version.
const protocolVersion = 1

// Limits on what the agent and the coordinator accept from each other.
const (
	MaxLine    = 256 << 10 // bytes of a line; 512 peers need 60 KiB
	MaxPeers   = 512       // peers of one agent
	maxPorts   = 64        // TCP ports in one request
	MaxProbes  = 10_000    // datagrams of one EchoJob
	maxRunning = 32        // requests that one agent handles at once
)

// Request is a line from the coordinator. Exactly one of the pointers is set.
type Request struct {
	Version  int          `json:"v"`
	ID       uint64       `json:"id"`
	Setup    *Setup       `json:"setup,omitempty"`
	Peers    *Peers       `json:"peers,omitempty"`
	Connect  *ConnectJob  `json:"connect,omitempty"`
	Echo     *EchoJob     `json:"echo,omitempty"`
	Count    *CountJob    `json:"count,omitempty"`
	Size     *SizeJob     `json:"size,omitempty"`
	Services *ServicesJob `json:"services,omitempty"`
}

// Reply is a line from the agent. It has the ID of its request. Error is set if the request has failed.
type Reply struct {
	Version  int             `json:"v"`
	ID       uint64          `json:"id"`
	Error    string          `json:"error,omitempty"`
	Ready    *Ready          `json:"ready,omitempty"`
	Ports    []PortCheck     `json:"ports,omitempty"`
	Echo     *EchoResult     `json:"echo,omitempty"`
	Count    *CountResult    `json:"count,omitempty"`
	Size     *SizeResult     `json:"size,omitempty"`
	Services *ServicesResult `json:"services,omitempty"`
}

// Setup is the first request. It gives the agent its index and its address, and the ports to open.
type Setup struct {
	Self      uint16     `json:"self"` // index of the host
	Addr      netip.Addr `json:"addr"` // node address
	ProbePort uint16     `json:"probePort"`
	Ports     []uint16   `json:"ports"` // TCP
	// Interface, unless it is empty, is the only interface on which Ports answer.
	Interface string `json:"interface,omitempty"`
	// FsyncDir is the directory in which the agent measures the latency of the disk. Empty means no measurement.
	FsyncDir string `json:"fsyncDir,omitempty"`
	// Pods says that Addr is an address in the node's pod range, and not the node address. No interface has to have that
	// address, so a node needs no pod bridge yet. The agent then opens only the probe port, and does not inspect the host.
	Pods bool `json:"pods,omitempty"`
}

// Ready is the reply to Setup.
type Ready struct {
	ProbePort uint16   `json:"probePort"`
	Listening []uint16 `json:"listening,omitempty"` // opened by the agent
	Busy      []uint16 `json:"busy,omitempty"`      // used by another process
	// Failed has the errors of the ports that are neither in Listening nor in Busy.
	Failed []string `json:"failed,omitempty"`
	// Duplicates are the hardware addresses of other machines that have the
	// node address too.
	Duplicates []string `json:"duplicates,omitempty"`
	// ClockNanos is how far the time of the host's date command is ahead of the kernel's clock. ClockError is set if that
	// measurement has failed.
	ClockNanos int64  `json:"clockNanos"`
	ClockError string `json:"clockError,omitempty"`
	// FsyncNanos is the 99th percentile of the duration of fdatasync, over FsyncCount writes.
	FsyncNanos int64  `json:"fsyncNanos,omitempty"`
	FsyncCount int    `json:"fsyncCount,omitempty"`
	FsyncError string `json:"fsyncError,omitempty"`
}

// Peers is the request that gives an agent the list of the other agents.
type Peers struct {
	Peers []Peer `json:"peers"`
}

// Peer is another agent of the same Group.
type Peer struct {
	Index     uint16     `json:"index"`
	Addr      netip.Addr `json:"addr"`
	ProbePort uint16     `json:"probePort"`
	Key       []byte     `json:"key"` // known only to this peer and to the agent that gets the request
}

// ConnectJob connects to TCP ports of a peer. Hello lists the ports among Ports on which the peer's agent listens; on
// these ports, the peer must also authenticate itself. Wait is the time limit for each port.
type ConnectJob struct {
	Peer  uint16   `json:"peer"`
	Ports []uint16 `json:"ports"`
	Hello []uint16 `json:"hello,omitempty"`
	Wait  int64    `json:"waitNanos"`
}

// EchoJob sends datagrams that the peer's agent returns.
type EchoJob struct {
	Peer     uint16 `json:"peer"`
	Run      uint64 `json:"run"` // the unique ID of this series of datagrams, chosen by the coordinator
	Probes   int    `json:"probes"`
	Interval int64  `json:"intervalNanos"`
	Linger   int64  `json:"lingerNanos"` // the minimum time to wait for missing answers after the last datagram
	// Size is the length of the IP packets in both directions, in bytes; 0 means the shortest possible.
	Size uint16 `json:"size,omitempty"`
	// First ends the job at the first answer.
	First bool `json:"first,omitempty"`
}

// EchoResult is the reply to an EchoJob.
type EchoResult struct {
	Sent      int       `json:"sent"`
	Answered  int       `json:"answered"`
	Reordered int       `json:"reordered"` // replies that arrived out of order
	RTTs      Quantiles `json:"rtt"`
	// OffsetNanos is how far the peer's kernel clock is ahead of the local kernel clock. It is computed from the fastest
	// exchange, and is wrong by at most OffsetErrorNanos.
	OffsetNanos      int64 `json:"offsetNanos"`
	OffsetErrorNanos int64 `json:"offsetErrorNanos"`
	HopsOut          int   `json:"hopsOut"` // routers on the forward path
	HopsBack         int   `json:"hopsBack"`
	// SeenAs is the source address that the peer saw in the requests. AnsweredBy is the source address of the answers.
	SeenAs     netip.Addr `json:"seenAs,omitzero"`
	AnsweredBy netip.Addr `json:"answeredBy,omitzero"`
	// SendError is the error with which the local kernel refused to send a datagram.
	SendError string `json:"sendError,omitempty"`
	// Cold says that the peer answered none of the warm-up datagrams before the run.
	Cold bool `json:"cold,omitempty"`
}

// Quantiles is a distribution of round trips, in nanoseconds.
type Quantiles struct {
	Min int64 `json:"min"`
	P50 int64 `json:"p50"`
	P90 int64 `json:"p90"`
	P99 int64 `json:"p99"`
	Max int64 `json:"max"`
}

// CountJob asks the receiver of an EchoJob how many of the job's datagrams have arrived. Peer is the agent that sent them.
// The count tells loss on the forward path from loss on the way back.
type CountJob struct {
	Peer uint16 `json:"peer"`
	Run  uint64 `json:"run"`
}

// CountResult is the reply to a CountJob.
type CountResult struct {
	Received  int        `json:"received"`
	Reordered int        `json:"reordered"`
	From      netip.Addr `json:"from,omitzero"` // source address
}

// SizeJob searches the largest packet that reaches the peer.
type SizeJob struct {
	Peer uint16 `json:"peer"`
	Run  uint64 `json:"run"`
	Wait int64  `json:"waitNanos"` // how long to wait for the acknowledgement of one size
}

// SizeResult is the reply to a SizeJob.
//
// MTU is the length of the largest IP packet that arrived, or 0 if not even the smallest packet arrived.
// Assumed is the path MTU that the local kernel assumes after the search. Link is the MTU of the outgoing interface.
type SizeResult struct {
	MTU     int `json:"mtu"`
	Assumed int `json:"assumed"`
	Link    int `json:"link"`
}

// ServicesJob tests the DNS and API Services from a node. It needs no Setup.
type ServicesJob struct {
	DNS netip.AddrPort `json:"dns"`
	// API is the address of the API Service. The server there must be ready, and must show a certificate for this address
	// from the CA in CAFile.
	API    netip.AddrPort `json:"api"`
	CAFile string         `json:"caFile"`
	// Name is the DNS name of the API Service, with a final dot. The DNS Service must resolve it to the address of API alone.
	Name string `json:"name"`
	// ResolvConfs are the files that may name the node's resolvers. The first file that exists counts.
	ResolvConfs []string `json:"resolvConfs,omitempty"`
}

// ServicesResult is the reply to a ServicesJob. Each field is the error of a check, or empty.
type ServicesResult struct {
	API      string `json:"api,omitempty"`
	UDP      string `json:"udp,omitempty"` // the query for Name
	TCP      string `json:"tcp,omitempty"`
	Upstream string `json:"upstream,omitempty"` // the query for an external name
}

// Validate rejects nil, and values that a correct agent never sends. probes is EchoJob.Probes.
func (e *EchoResult) Validate(probes int) error {
	if e == nil {
		return errUnexpectedReply
	}
	q := e.RTTs
	ordered := 0 <= q.Min && q.Min <= q.P50 && q.P50 <= q.P90 && q.P90 <= q.P99 && q.P99 <= q.Max && q.Max <= int64(time.Minute)
	countsAgree := 0 <= e.Reordered && e.Reordered <= e.Answered && e.Answered <= e.Sent && e.Sent <= probes
	switch {
	case !countsAgree:
		return errors.New("counts of probes contradict each other")
	case !ordered:
		return errors.New("round trips are not in order")
	case e.OffsetErrorNanos < 0 || e.OffsetErrorNanos > int64(time.Minute):
		return errors.New("uncertainty of the clock is out of range")
	case e.HopsOut < 0 || e.HopsOut > 255 || e.HopsBack < 0 || e.HopsBack > 255:
		return errors.New("number of routers is out of range")
	}
	return nil
}

// Validate rejects nil, and values that a correct agent never sends. sent is the number of datagrams that the EchoJob sent.
func (c *CountResult) Validate(sent int) error {
	if c == nil {
		return errUnexpectedReply
	}
	if c.Received < 0 || c.Received > sent || c.Reordered < 0 || c.Reordered > c.Received {
		return errors.New("counts of received probes contradict each other")
	}
	return nil
}

// Validate rejects nil, and values that a correct agent never sends.
func (s *SizeResult) Validate() error {
	if s == nil {
		return errUnexpectedReply
	}
	for _, n := range []int{s.MTU, s.Assumed, s.Link} {
		if n < 0 || n > 65535+40 { // the largest IPv6 payload and the IPv6 header
			return errors.New("a packet length is out of range")
		}
	}
	return nil
}

// Validate rejects nil, and values that a correct agent never sends.
func (r *Ready) Validate() error {
	switch {
	case r == nil:
		return errUnexpectedReply
	case r.ProbePort == 0:
		return errors.New("no probe port")
	case len(r.Listening)+len(r.Busy) > maxPorts || len(r.Failed) > maxPorts || len(r.Duplicates) > maxPorts:
		return errors.New("more ports than were asked for")
	case r.FsyncNanos < 0 || r.FsyncCount < 0:
		return errors.New("time of fsync is out of range")
	}
	for _, d := range r.Duplicates {
		if _, err := net.ParseMAC(d); err != nil {
			return errors.New("a duplicate has no MAC address")
		}
	}
	const year = int64(365 * 24 * time.Hour)
	if r.ClockNanos < -100*year || r.ClockNanos > 100*year {
		return errors.New("clock is out of range")
	}
	return nil
}

// readLines calls f with each line of r. A line that is too long is an error.
func readLines(r io.Reader, f func([]byte) error) error {
	s := bufio.NewScanner(r)
	s.Buffer(make([]byte, 0, 4096), MaxLine)
	for s.Scan() {
		if err := f(s.Bytes()); err != nil {
			return err
		}
	}
	if errors.Is(s.Err(), bufio.ErrTooLong) {
		return fmt.Errorf("read line: longer than %d bytes", MaxLine)
	}
	return s.Err()
}

func parseRequest(line []byte) (Request, error) {
	var r Request
	if err := json.Unmarshal(line, &r); err != nil {
		return Request{}, fmt.Errorf("parse request: %w", err)
	}
	if r.Version != protocolVersion {
		return Request{}, fmt.Errorf("request has version %d, want %d", r.Version, protocolVersion)
	}
	return r, nil
}

func parseReply(line []byte) (Reply, error) {
	var r Reply
	if len(line) > MaxLine {
		return Reply{}, fmt.Errorf("line of %d bytes, at most %d are accepted", len(line), MaxLine)
	}
	if err := json.Unmarshal(line, &r); err != nil {
		return Reply{}, fmt.Errorf("parse reply: %w", err)
	}
	if r.Version != protocolVersion {
		return Reply{}, fmt.Errorf("reply has version %d, want %d", r.Version, protocolVersion)
	}
	return r, nil
}

// lineWriter writes JSON lines. It is safe for concurrent use.
type lineWriter struct {
	mu sync.Mutex // guards w
	w  io.Writer
}

func (l *lineWriter) write(v any) error {
	line, err := json.Marshal(v)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	_, err = l.w.Write(append(line, '\n'))
	return err
}
