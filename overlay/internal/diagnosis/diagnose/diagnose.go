// Package diagnose has the checks of meshd doctor that send packets or ask peers, and so run only on request: clocks,
// UDP reachability, loss, filters, MTU, the return routes of LAN hosts, and the trace of one destination. Checks that only
// read the host are in package router, and run all the time.
//
// [Service.Run] runs the general checks. [Service.Trace] follows one flow stage by stage (trace.go). The trace sends test
// packets, which this gateway and the gateway of the destination, the far gateway, both observe with package flowtrace.
// Each gateway turns its observation into findings (crossing.go), and tests the LAN host at its end (host.go). The
// handlers of the far gateway are in answer.go.
//
// # Terms
//
//   - A flow is a source address, a destination address, a protocol and a port. The client at the source sends requests,
//     and the server at the destination sends replies.
//   - A fate (flowtrace.Fate) says what a gateway did with one kind of test packet: where the packets arrived and left,
//     their first and last headers, the last netfilter hook that they reached, and the rules that changed or dropped them.
//   - A link is a network interface, by name.
package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Prober is the part of path.Prober that knows and tests the current paths.
type Prober interface {
	Path(trust.GatewayID) (path.Path, bool)
	Suspect(trust.GatewayID)      // starts a test of the path with framed probes
	Testing(trust.GatewayID) bool // whether that test is undecided
}

// Reconciler is the part of reconcile.Reconciler that knows the routes.
type Reconciler interface {
	ActiveExitNode() string
	ExitFaults() []finding.Finding
	Desired() engine.Desired                    // the peers and routes that the data path should have
	Site() *site.Model                          // the networks, attached peers and exit settings of this gateway
	Unreachable() []meshtypes.UnreachableStatus // the prefixes for which this host has a route of type unreachable
	PeerFor(netip.Addr) (trust.GatewayID, bool) // the peer to which the mesh routes an address
}

// ACL is the part of acl.Service that evaluates flows.
type ACL interface {
	Evaluate(context.Context, meshtypes.Flow) (meshtypes.Verdict, error)
	Permits(from *record.Record, f meshtypes.Flow) bool
}

// Host is the part of router.Host that reads the host.
type Host interface {
	Managed() bool                   // whether the mesh installs routes on this host
	Facts() hostnet.Facts            // the interfaces and routes of this host
	Check()                          // checks the host again, and updates the warnings in the status
	RoutedToStandby() []netip.Prefix // the announced prefixes whose hosts send to a standby gateway
}

// Site is the part of failover.Site that knows the other gateways of this site.
type Site interface {
	// Rank reports whether another gateway of this site also announces an address, and whether this gateway is the
	// preferred gateway for that address.
	Rank(netip.Addr) (shared, first bool)
}

// Device is the part of wgdev.Device that knows the sessions.
type Device interface {
	Stats() map[trust.ExchangeKey]wgdev.PeerStats
}

// Config has the dependencies of a Service.
type Config struct {
	Self       *state.Identity
	Report     *telemetry.Reporter
	Registry   Registry
	API        *peerapi.API
	Prober     Prober
	Reconciler Reconciler
	ACL        ACL
	Host       Host
	Site       Site
	Device     Device
	Network    Network
	Probe      func(context.Context, trust.GatewayID) error // one round trip on the path to a peer
	Excluded   func() bool                                  // whether this gateway was revoked or replaced

	Map       meshtypes.PrefixMap // the mapping between LAN and mesh addresses; the same as in Network, if Network is Mapped
	Clock     func() time.Time    // the clock of the host; Self.Now may return a corrected time
	Started   time.Time           // when this gateway started, by Clock
	Interface string              // the overlay interface
	MTU       int                 // of the overlay interface
	Port      uint16              // the local UDP port
}

// Service checks on request; it has no background loop. Safe for concurrent use.
type Service struct {
	cfg     Config
	watches *watches
}

// New returns a Service.
func New(cfg Config) *Service { return &Service{cfg, newWatches()} }

// Diagnosis is the result of Mesh.Diagnose or Mesh.TraceFlow. JSON-stable.
type Diagnosis struct {
	Findings []finding.Finding `json:"findings,omitempty"`
	Skipped  []string          `json:"skipped,omitempty"` // what could not be checked, and why
	MTU      int               `json:"mtu,omitempty"`     // with a finding of check mtu: the value of Config.MTU that works
	Flow     meshtypes.Flow    `json:"flow,omitzero"`     // the flow that a trace has followed
	Stages   []Stage           `json:"stages,omitempty"`  // the stages of a trace, up to the stage at which packets stop
}

func (r *Diagnosis) add(f ...finding.Finding) { r.Findings = append(r.Findings, f...) }

// skip records what was not checked, and why.
func (r *Diagnosis) skip(format string, args ...any) {
	r.Skipped = append(r.Skipped, fmt.Sprintf(format, args...))
}

const (
	// maxPeers bounds the peers that one run asks or pings.
	maxPeers = 32
	// maxNamed bounds the findings of one check, and the names in one text.
	maxNamed = 8
)

// Run lets package router check the host again, which updates the status. Run then runs the checks of this package
// concurrently, and returns their results. It takes up to 10 s.
func (s *Service) Run(ctx context.Context) (all Diagnosis) {
	s.cfg.Host.Check()
	if s.cfg.Excluded() {
		all.skip("paths, clocks, MTU and LAN hosts: peers do not answer a gateway that was revoked or replaced")
		return all
	}
	// Every check gets the peers that answer probes, as its argument up.
	up := s.peersUp()
	if len(up) > maxPeers {
		all.skip("clocks and MTU of %d of the %d peers that are up: run meshd doctor there", len(up)-maxPeers, len(up))
		up = up[:maxPeers]
	}
	type check = func(context.Context, []*record.Record) Diagnosis
	checks := []check{s.clocks, s.certificates, s.reachability, s.underlay, s.mtus, s.lanHosts, s.duplicates, s.bans, s.translations}
	for _, r := range inParallel(checks, func(run check) Diagnosis { return run(ctx, up) }) {
		all.add(r.Findings...)
		all.Skipped = append(all.Skipped, r.Skipped...)
		all.MTU = max(all.MTU, r.MTU)
	}
	return all
}

// peersUp returns the peers that answer probes. The peers of this organisation come first.
func (s *Service) peersUp() []*record.Record {
	var own, others []*record.Record
	for _, r := range s.cfg.Registry.Members() {
		switch {
		case !s.alive(r): // left out
		case s.cfg.Registry.SameOrganisation(r):
			own = append(own, r)
		default:
			others = append(others, r)
		}
	}
	return append(own, others...)
}

func (s *Service) alive(r *record.Record) bool {
	p, ok := s.cfg.Prober.Path(r.ID)
	return ok && p.Alive
}

// ask sends one request to a peer. Any error other than an error response of the peer becomes errNoAnswer.
func (s *Service) ask(ctx context.Context, r *record.Record, req peerapi.Request) (peerapi.Response, error) {
	timeout := peerapi.Timeout
	// The peer needs time for these requests, and the path that carries them may be the fault under test.
	if req.Op == peerapi.OpObserve || req.Op == peerapi.OpObserved {
		timeout *= 2
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	resp, err := s.cfg.API.Ask(ctx, r.ID, req)
	if _, answered := errors.AsType[*peerapi.ResponseError](err); err != nil && !answered {
		err = errNoAnswer
	}
	return resp, err
}

// errNoAnswer replaces the many errors with which QUIC reports a peer that does not answer.
var errNoAnswer = errors.New("it does not answer")

// warnings returns those warnings in this gateway's status that come from the given checks.
func (s *Service) warnings(checks []check.Check) []finding.Finding {
	return slices.DeleteFunc(s.cfg.Report.Findings(), func(f finding.Finding) bool { return f.Note || !slices.Contains(checks, f.Check) })
}

// inParallel calls f for all items concurrently, and returns the results in the order of the items.
func inParallel[In, Out any](items []In, f func(In) Out) []Out {
	out := make([]Out, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { out[i] = f(item) })
	}
	wg.Wait()
	return out
}

func nameOf(r *record.Record) string { return r.Chain.Certificate.Gateway }

// list joins up to maxNamed names for the text of a finding.
func list(names []string) string {
	return textfmt.List(names, maxNamed)
}

// doctorOn sets the command of f to meshd doctor on the gateway r, which can name the fix.
func doctorOn(r *record.Record, f finding.Finding) finding.Finding {
	f.Command, f.Host = "meshd doctor", nameOf(r)
	return f
}
