// Package introduce makes gateways known to each other. An introduction is a QUIC handshake in which both sides
// present their record, boot ID and revocations (docs/dev/protocol.md, section 3). It runs over UDP, or over TLS where
// UDP is blocked.
//
// # Terms
//
//	TERM          MEANING
//	stored peer   a peer whose record or endpoint this gateway already has, for example from its last run
//	round         one batch of concurrent introductions
package introduce

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Timeout bounds one introduction: three round trips of 500 ms with two lost packets.
const Timeout = 8 * time.Second

const (
	// The backoff between introductions to unreachable gateways, each a QUIC flight of 1,200 bytes. It starts short,
	// because the gateways of a mesh are often started together.
	minPause = time.Second
	maxPause = time.Minute
	// seedPause is the pause between introductions to the configured seeds during a recent outage.
	seedPause = 10 * time.Second
	// maxConcurrent bounds the handshakes of one round that run at the same time.
	maxConcurrent = 32
	// maxStored is how many unreachable peers get an introduction in one round. The remaining peers notice this gateway's
	// start from its probes, or from gossip if they do not know the gateway. In a mesh of 200 gateways, introductions to
	// all peers cost 18 MB (docs/decisions/0004-path-probes.md).
	maxStored = 4
)

// Streams is the part of stream.Transport that dials introductions and renewal requests.
type Streams interface {
	Enrol(ctx context.Context, to via.Path, request []byte) ([]byte, error)
	Introduce(ctx context.Context, to via.Path) (trust.GatewayID, error)
}

// Prober is the part of path.Prober that an Introducer uses.
type Prober interface {
	Path(trust.GatewayID) (path.Path, bool)
	Interval(trust.GatewayID) time.Duration
	HoldsIdentity(id trust.GatewayID, boot trust.BootID, from via.Path) bool
	NeedsTLS() bool // no relay answers over UDP
}

// Port is the part of link.Port that this package uses.
type Port interface {
	LastProbed(trust.GatewayID) time.Time // when a peer last sent a probe
	HasTLS() bool
	ProxyError() error
	ServeTLS(context.Context, net.Listener) error
}

// Listener receives the results of introductions. overlay/core/wiring.go implements it.
type Listener interface {
	// IntroductionAnswered reports that a seed or an unreachable peer answered. The round waits until the call returns.
	IntroductionAnswered(context.Context, trust.GatewayID)
	// PeerStarted reports a gateway with a new boot ID, which the other peers may not know yet.
	PeerStarted()
}

// Config has the dependencies and settings of an Introducer.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Activity    *loop.Activity
	Control     *budget.Budget // may be nil
	Registry    Registry
	Revocations Revocations
	Peers       *peers.Table
	Port        Port
	Prober      Prober
	Streams     Streams
	Discovery   *discovery.Service
	Publisher   *announce.Publisher
	Renewer     Renewer
	Listener    Listener

	// Admit may refuse a verified member that is a leaf, or the peer of a leaf. nil admits all.
	Admit func(trust.GatewayID) error
	// HasHomeGateway reports that a leaf has no use for seeds and stored peers now. It may be nil.
	HasHomeGateway func() bool
	// Awaited returns the gateways at whose addresses a new machine may be waiting to join. It may be nil.
	Awaited func() []*record.Record

	// LastOwn is the record of this gateway's last run. It may be nil.
	LastOwn *record.Record

	Boot    trust.BootID
	TLSPort uint16 // the TCP port on which a relay accepts peers; 0: none
}

// Introducer dials introductions and verifies those of other gateways. Its Run methods are independent loops.
type Introducer struct {
	cfg       Config
	oneWay    map[trust.GatewayID]*backoff // the peers that answer probes but send none; used by RunOneWay only
	callers   chan via.Path                // the gateways that RunRenewal asks
	refusals  rate.Sometimes               // limits the introductions that Refused causes
	calls     calls                        // the addresses of Connect
	clone     clone                        // the other machine with the keys of this gateway
	answers   atomic.Uint64                // counts the introductions that have succeeded
	listening atomic.Bool                  // RunTLSListener accepts peers on cfg.TLSPort
}

// New returns an Introducer.
func New(cfg Config) *Introducer {
	return &Introducer{
		cfg:      cfg,
		oneWay:   make(map[trust.GatewayID]*backoff),
		callers:  make(chan via.Path, maxStored),
		refusals: rate.Sometimes{Interval: refusalPause},
	}
}

// Run introduces this gateway to all seeds and some stored peers at once, and then with backoff to those that do not
// answer. A new address of a seed resets the backoff.
func (i *Introducer) Run(ctx context.Context) error {
	var rounds errgroup.Group
	rounds.SetLimit(2)                   // A round for new seeds need not wait for a round that dials silent addresses.
	defer func() { _ = rounds.Wait() }() // no round returns an error
	var seeds sync.WaitGroup
	defer seeds.Wait()
	seeds.Go(func() { i.retrySeeds(ctx) })
	var metered meteredRounds
	const resetWait = minPause / 2 // The loop doubles this value to minPause.
	for wait := minPause; ; wait = min(2*wait, maxPause) {
		for i.cfg.HasHomeGateway != nil && i.cfg.HasHomeGateway() { // A leaf with a home gateway needs no introductions.
			wait = minPause
			if !loop.Sleep(ctx, loop.Coarse(2*minPause)) {
				return nil
			}
		}
		roundDone := make(chan struct{})
		paths := metered.filter(i, wait, i.unreachable()) // Over an uplink that is paid by volume, most rounds dial fewer paths.
		rounds.Go(func() error {                          // ends with ctx
			defer close(roundDone)
			i.introduceAll(ctx, paths)
			return nil
		})
		// Wait for the round, and then for the backoff. A change of the seeds ends either wait.
		select {
		case <-roundDone:
		case <-i.cfg.Discovery.SeedsChanged():
			wait = resetWait
			continue
		}
		select {
		case <-ctx.Done():
			return nil
		case <-i.cfg.Discovery.SeedsChanged():
			wait = resetWait
		case <-time.After(wait/2 + rand.N(wait)):
		}
	}
}

// retrySeeds introduces this gateway to the configured seeds without backoff during a recent outage, until ctx ends.
// A seed may be the only known address of the lost peer, and the prober does not know whose address a seed is.
// retrySeeds also calls the gateways of Config.Awaited, the addresses of Connect, and a clone of this gateway.
func (i *Introducer) retrySeeds(ctx context.Context) {
	for loop.Sleep(ctx, loop.Aligned(i.cfg.Registry.Scale(seedPause))) {
		silent := slices.DeleteFunc(i.cfg.Discovery.ConfiguredSeeds(), i.cfg.Peers.IsLiveEndpoint)
		if len(silent) > 0 && !i.cfg.Discovery.InRecentOutage() {
			silent = nil
		}
		if i.cfg.Awaited != nil {
			for _, r := range i.cfg.Awaited() {
				silent = append(silent, i.lastAddresses(r)...)
			}
		}
		paths := slices.Concat(i.calls.due(i.cfg.Peers.IsLiveEndpoint), i.followClone())
		if len(silent) > 0 {
			paths = append(paths, i.cfg.Discovery.DirectPaths(silent)...)
		}
		dialAll(ctx, paths, i.introduce)
	}
}

// lastAddresses returns where a gateway has last answered, and the public addresses of its names and its record.
func (i *Introducer) lastAddresses(r *record.Record) []netip.AddrPort {
	validated, _, _ := i.cfg.Peers.EndpointsOf(r.ID)
	claimed := slices.DeleteFunc(i.cfg.Discovery.EndpointsOf(r), func(e netip.AddrPort) bool {
		return e == validated || !discovery.IsPublic(e.Addr())
	})
	return append(claimed, validated) // DirectPaths leaves out a zero address.
}

// Reach introduces this member at the endpoints of a gateway, and returns when all have answered or failed.
func (i *Introducer) Reach(ctx context.Context, r *record.Record) {
	to := i.cfg.Discovery.EndpointsOf(r)
	if validated, _, _ := i.cfg.Peers.EndpointsOf(r.ID); validated.IsValid() && !slices.Contains(to, validated) {
		to = append(to, validated)
	}
	dialAll(ctx, i.cfg.Discovery.DirectPaths(to), i.introduce)
}

// introduceAll runs a round. Each answer costs a handshake and two exchanges, and one answer is enough to learn the mesh.
// So an overloaded gateway dials one path after the other, and leaves the rest to later rounds when it has an answer.
func (i *Introducer) introduceAll(ctx context.Context, paths []via.Path) {
	if !i.cfg.Control.Overloaded() {
		dialAll(ctx, paths, i.introduce)
		return
	}
	var dials sync.WaitGroup
	defer dials.Wait()
	slots := make(chan struct{}, maxConcurrent) // The pause between two dials ends with the overload.
	before := i.answers.Load()
	for _, n := range rand.Perm(len(paths)) {
		slots <- struct{}{}
		dials.Go(func() {
			i.introduce(ctx, paths[n])
			<-slots
		})
		if !loop.Sleep(ctx, i.cfg.Control.Slack()) || i.answers.Load() != before {
			return
		}
	}
}

// dialAll calls dial for all paths concurrently, and waits until all calls have returned.
func dialAll(ctx context.Context, paths []via.Path, dial func(context.Context, via.Path)) {
	var g errgroup.Group
	g.SetLimit(maxConcurrent)
	for _, to := range paths {
		g.Go(func() error {
			if ctx.Err() == nil {
				dial(ctx, to)
			}
			return nil
		})
	}
	_ = g.Wait() // no function returns an error
}

func (i *Introducer) introduce(ctx context.Context, to via.Path) { i.tryIntroduction(ctx, to) }

// tryIntroduction introduces this gateway along a path, tells the listener of an answer, and returns who has answered.
//
// If this gateway's certificate has expired, it first sends a renewal request. It also sends a renewal request
// after the other gateway has refused the introduction, because the reply to that request says why.
func (i *Introducer) tryIntroduction(ctx context.Context, to via.Path) (_ trust.GatewayID, answered bool) {
	if i.cfg.Self.Expired() {
		renewed := i.requestRenewal(ctx, to)
		if !renewed && i.cfg.Self.Expired() { // A concurrent request may have renewed the certificate.
			return trust.GatewayID{}, false
		}
	}
	id, err := i.dial(ctx, to)
	if errors.Is(err, stream.ErrRefused) && i.requestRenewal(ctx, to) {
		id, err = i.dial(ctx, to)
	}
	if err == nil {
		i.answers.Add(1)
		i.cfg.Report.Log.Debug("introduced", "peer", id.Short(), "endpoint", to)
		i.cfg.Listener.IntroductionAnswered(ctx, id)
	}
	return id, err == nil
}

// dial performs one introduction. If it succeeds, both sides have each other's record.
func (i *Introducer) dial(ctx context.Context, to via.Path) (trust.GatewayID, error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	id, err := i.cfg.Streams.Introduce(ctx, to)
	if err != nil {
		i.cfg.Report.Count("introduction.failed")
		i.cfg.Report.Log.Debug("introduction not answered", "endpoint", to, "err", err)
	}
	return id, err
}

// unreachable returns the paths for one round. It leaves out the addresses at which a peer answers probes, and takes:
//
//   - a sample of the endpoints of unreachable peers, including the addresses of their host names
//   - a sample of the endpoints of gateways whose records have expired
//   - all seeds
//   - the addresses at which the original may be, if this gateway is a clone that no peer answers
func (i *Introducer) unreachable() []via.Path {
	live, down := i.cfg.Peers.EndpointsByLiveness()
	downLimit, expiredLimit := maxStored, 1
	if i.cfg.Self.Expired() { // Any gateway can forward the renewal request, so all endpoints count as down.
		down = slices.AppendSeq(down, maps.Keys(live))
		live = nil
		downLimit = maxConcurrent / 2
	}
	if len(live) == 0 { // The whole mesh may have been off, so that all records have expired.
		expiredLimit = maxConcurrent / 2
	}
	for _, addr := range i.cfg.Discovery.NamedEndpoints() {
		if !live[addr] && !slices.Contains(down, addr) {
			down = append(down, addr)
		}
	}
	out := peers.Sample(down, downLimit)
	expired := peers.Sample(i.cfg.Peers.ExpiredEndpoints(), expiredLimit)
	others := append(expired, i.cfg.Discovery.RemoteSeeds()...)
	if isolated := len(live) == 0 && len(out)+len(others) > 0; isolated {
		others = append(others, i.addressesOfOriginal()...)
	}
	for _, addr := range others {
		if !live[addr] && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	return i.cfg.Discovery.DirectPaths(out)
}
