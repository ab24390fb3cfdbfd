package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	metrics "github.com/hashicorp/go-metrics"
	"github.com/hashicorp/memberlist"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// Port is the port that every member advertises (docs/dev/protocol.md, section 5). Nothing listens on that port.
	Port = 7946
	// MaxPacket is the largest packet given to Config.Send, in bytes (docs/dev/protocol.md, section 5).
	MaxPacket = 1190
	// MaxBroadcast is the largest message that Broadcast accepts, in bytes. With its headers, such a message fills a packet.
	MaxBroadcast = MaxPacket - compoundOverhead - broadcastOverhead
	// MaxMeta is the largest metadata that a member may send, in bytes. We have none.
	MaxMeta = 32

	checksumOverhead  = 5                            // the type and the CRC-32 that memberlist puts before a packet
	packetBuffer      = MaxPacket - checksumOverhead // what is left for memberlist's messages
	compoundOverhead  = 2                            // type and number of messages
	broadcastOverhead = 3                            // length of a message in a compound message, and its type
)

const (
	maxQueuedPackets    = 256 // towards memberlist
	maxQueuedUsers      = 256 // towards OnUser
	maxQueuedBroadcasts = 1024
	maxStreams          = 8 // concurrent state exchanges that peers have opened; at most one for each peer
	maxJoins            = 4 // concurrent state exchanges that this member has opened
	streamTimeout       = 10 * time.Second
)

// Config identifies this member and says how it reaches others. Self, Addr, Send, Open and Crowd are
// required. Callbacks are called from several goroutines; Addr must be quick and must not call this
// package.
type Config struct {
	// Self is this gateway. Addr must know it.
	Self trust.GatewayID
	// Addr returns the overlay address of a gateway that has a stored record and is not revoked.
	Addr func(peer trust.GatewayID) (netip.Addr, bool)
	// Outside reports whether a peer that Addr does not know may still send messages for OnUser. If it is nil, no such peer may.
	Outside func(peer trust.GatewayID) bool
	// Alone says that this member takes no part in memberlist, and only sends and receives direct messages.
	// That is so for a leaf, a short-lived member that connects to peers on demand.
	Alone bool
	// Send sends a packet of at most MaxPacket bytes to a peer, as a datagram: it may get lost. It must not block and not keep b.
	Send func(peer trust.GatewayID, b []byte) error
	// Open opens a stream of type gossip to a peer.
	Open func(ctx context.Context, peer trust.GatewayID) (net.Conn, error)
	// Crowd gives the size of the mesh, and picks the recipients of broadcasts.
	Crowd Crowd
	// Monitored reports whether the caller knows that a peer is up, and would notice its failure. Such a peer gets
	// neither pings nor periodic state exchanges; the caller must Join the peer if it is not among Members.
	// If Monitored is nil, no peer is monitored.
	Monitored func(peer trust.GatewayID) bool
	// Activity slows memberlist down on an idle gateway. It may be nil.
	Activity *loop.Activity
	// Control limits the rate of broadcasts. It may be nil.
	Control *budget.Budget
	// OnUser gets the messages that peers broadcast, one at a time, each with the peer that forwarded the message.
	// OnUser may keep b. It may be nil.
	OnUser func(peer trust.GatewayID, b []byte)
	// OnHint is called when a member seems to have joined or failed, for one member at a time. If hints arrive faster than
	// OnHint returns, only the latest hint for each member is kept. It may be nil.
	OnHint func(peer trust.GatewayID, alive bool)
	// Logger gets memberlist's own log on level debug; nil is silent.
	Logger *slog.Logger
	// Tuning replaces single settings; zero fields mean the defaults.
	Tuning Tuning
}

// Tuning are the settings of memberlist that matter for large and slow meshes.
// The defaults and their reasons are in docs/decisions/0003-gossip-settings.md.
type Tuning struct {
	Gossip      time.Duration // the interval between rounds of broadcasts
	GossipNodes int           // the number of members that get the broadcasts of one round
	PushPull    time.Duration // the interval between state exchanges; it grows beyond smallMesh members
	Probe       time.Duration // the interval between probes, each of one member
	ProbeWait   time.Duration // the timeout for the answer to a probe
	Retransmit  int           // a broadcast is sent Retransmit × log10(members+1) times
	Suspicion   int           // a suspected member has Suspicion × log10(members) × Probe to refute the suspicion
}

// defaultTuning is for round trips of up to 300 ms.
var defaultTuning = Tuning{
	Gossip:      200 * time.Millisecond,
	GossipNodes: 4,
	PushPull:    10 * time.Second,
	Probe:       3 * time.Second,
	ProbeWait:   1500 * time.Millisecond,
	Retransmit:  6,
	Suspicion:   4,
}

func (t Tuning) withDefaults() Tuning {
	setDefault(&t.Gossip, defaultTuning.Gossip)
	setDefault(&t.GossipNodes, defaultTuning.GossipNodes)
	setDefault(&t.PushPull, defaultTuning.PushPull)
	setDefault(&t.Probe, defaultTuning.Probe)
	setDefault(&t.ProbeWait, defaultTuning.ProbeWait)
	setDefault(&t.Retransmit, defaultTuning.Retransmit)
	setDefault(&t.Suspicion, defaultTuning.Suspicion)
	return t
}

func setDefault[T comparable](v *T, fallback T) {
	var zero T
	if *v == zero {
		*v = fallback
	}
}

// protocolVersion is the version of memberlist's protocol that we speak (docs/dev/protocol.md, section 5).
const protocolVersion = 5

// Gossip is one member of the gossip mesh. New starts nothing; Run works until its context ends.
// All methods are safe for concurrent use. Only Run and Stream block.
type Gossip struct {
	cfg       Config
	log       *slog.Logger
	count     counters
	transport *transport
	inbox     *inbox
	queue     queue                                 // the broadcasts that are being sent
	list      atomic.Pointer[memberlist.Memberlist] // set while Run works
	running   atomic.Bool                           // Run was called

	users chan userMessage // the messages for OnUser

	// These channels have capacity 1, and wake a goroutine; see signal.
	joinNow        chan struct{} // joins is not empty
	queued         chan struct{} // queue is not empty
	wakeMemberlist chan struct{} // memberlist may have something to broadcast; see delegate.GetBroadcasts
	hintsNow       chan struct{} // hints is not empty

	mu    sync.Mutex                   // guards the rest
	joins map[trust.GatewayID]struct{} // the peers with which a state exchange is pending
	hints map[trust.GatewayID]bool     // the hints that OnHint has yet to get: whether each member is alive
}

type userMessage struct {
	peer trust.GatewayID
	b    []byte
}

// New returns a member that does nothing yet.
func New(cfg Config) (*Gossip, error) {
	if cfg.Addr == nil || cfg.Send == nil || cfg.Open == nil || cfg.Crowd == nil {
		return nil, errors.New("gossip: Addr, Send, Open and Crowd are required")
	}
	self, ok := cfg.Addr(cfg.Self)
	if !ok || !self.Is6() {
		return nil, fmt.Errorf("gossip: no overlay address of our own gateway %s", cfg.Self)
	}
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	cfg.Tuning = cfg.Tuning.withDefaults()
	if cfg.Monitored == nil {
		cfg.Monitored = func(trust.GatewayID) bool { return false }
	}
	g := &Gossip{
		cfg:            cfg,
		log:            log,
		users:          make(chan userMessage, maxQueuedUsers),
		joinNow:        make(chan struct{}, 1),
		queued:         make(chan struct{}, 1),
		wakeMemberlist: make(chan struct{}, 1),
		hintsNow:       make(chan struct{}, 1),
		joins:          make(map[trust.GatewayID]struct{}),
		hints:          make(map[trust.GatewayID]bool),
	}
	f := &filter{self: cfg.Self, name: cfg.Self.String(), addr: cfg.Addr, count: &g.count}
	g.transport = newTransport(cfg, f, self)
	g.inbox = newInbox(f, g.transport.packets, g.users)
	g.inbox.outside = cfg.Outside
	return g, nil
}

// Run takes part in gossip until ctx ends. When it returns, memberlist's goroutines have been told to end, and none of
// them is blocked. Run can be called only once.
func (g *Gossip) Run(ctx context.Context) error {
	if !g.running.CompareAndSwap(false, true) {
		return errors.New("gossip: run for the second time")
	}
	list, err := memberlist.Create(g.settings())
	if err != nil {
		return fmt.Errorf("start memberlist: %w", err)
	}
	g.list.Store(list)
	var wg sync.WaitGroup // each goroutine ends with ctx; closing the transport interrupts their dials and streams
	wg.Go(func() { g.transport.pump(ctx) })
	wg.Go(func() { g.runBroadcasts(ctx) })
	wg.Go(func() { g.deliverUsers(ctx) })
	wg.Go(func() { g.deliverHints(ctx) })
	wg.Go(func() { g.runPushPull(ctx) })
	wg.Go(func() { g.joinAll(ctx, list) })
	<-ctx.Done()
	g.list.Store(nil)
	g.transport.close()
	err = list.Shutdown()
	wg.Wait()
	return err
}

// settings returns memberlist's configuration: its WAN defaults with the changes of docs/decisions/0003-gossip-settings.md.
func (g *Gossip) settings() *memberlist.Config {
	t := g.cfg.Tuning
	c := memberlist.DefaultWANConfig()
	c.Name = g.cfg.Self.String()
	c.Transport = g.transport
	c.BindPort, c.AdvertisePort = Port, Port
	c.ProtocolVersion = protocolVersion
	c.EnableCompression = false
	c.GossipVerifyIncoming, c.GossipVerifyOutgoing = false, false
	c.DNSConfigPath = "" // names are never resolved: all addresses are numbers
	c.UDPBufferSize = packetBuffer
	c.TCPTimeout = streamTimeout
	c.DisableTcpPings = true
	c.GossipInterval, c.GossipNodes = t.Gossip, t.GossipNodes
	c.PushPullInterval = 0 // runPushPull replaces memberlist's own timer
	c.ProbeInterval, c.ProbeTimeout = t.Probe, t.ProbeWait
	if g.cfg.Alone {
		c.GossipInterval, c.ProbeInterval = 0, 0 // no tickers (Memberlist.schedule)
	}
	c.RetransmitMult, c.SuspicionMult = t.Retransmit, t.Suspicion
	c.AwarenessMaxMultiplier = 4
	c.Logger = slog.NewLogLogger(g.log.Handler(), slog.LevelDebug)
	// memberlist 0.7.0 always writes to the global sink of go-metrics. The label separates these series from those of the
	// program's own memberlist.
	c.MetricLabels = []metrics.Label{{Name: "library", Value: "planetmesh"}}
	d := (*delegate)(g)
	c.Delegate, c.Events, c.Alive = d, d, d
	c.Ping = d
	return c
}

// Packet handles a packet that a peer has sent. It does not keep b, and never blocks.
func (g *Gossip) Packet(peer trust.GatewayID, b []byte) {
	g.inbox.packet(peer, b)
	signal(g.wakeMemberlist) // the packet may give memberlist something to broadcast
}

// Stream serves a gossip stream that a peer has opened, until the exchange is over or ctx ends. It then closes conn.
func (g *Gossip) Stream(ctx context.Context, peer trust.GatewayID, conn net.Conn) {
	g.transport.serve(ctx, peer, conn)
}

// Join schedules a state exchange with each of peers, to become a member of their mesh. Join makes only one attempt.
// A caller that needs certainty checks Members, and calls Join again.
func (g *Gossip) Join(peers []trust.GatewayID) {
	g.mu.Lock()
	for _, id := range peers {
		if id != g.cfg.Self && len(g.joins) < maxStateNodes {
			g.joins[id] = struct{}{}
		}
	}
	g.mu.Unlock()
	signal(g.joinNow)
}

// ErrTooLarge is returned by Broadcast for a message above MaxBroadcast.
var ErrTooLarge = errors.New("message is too large for gossip")

// Broadcast queues a message of 1 to MaxBroadcast bytes for some random members. The message reaches all members if each
// receiver to which it is new broadcasts it again. A message replaces a queued message with the same key.
// Broadcast keeps b.
func (g *Gossip) Broadcast(b []byte, key string) error {
	if len(b) == 0 || len(b) > MaxBroadcast {
		return fmt.Errorf("broadcast of %d bytes: %w", len(b), ErrTooLarge)
	}
	g.queue.add(key, b)
	signal(g.queued)
	return nil
}

// Members returns the other stored gateways that memberlist considers alive, in no order. It is nil unless Run is working.
func (g *Gossip) Members() []trust.GatewayID {
	list := g.list.Load()
	if list == nil {
		return nil
	}
	nodes := list.Members()
	ids := make([]trust.GatewayID, 0, len(nodes))
	for _, n := range nodes {
		if id, ok := g.storedPeer(n); ok {
			ids = append(ids, id)
		}
	}
	return ids
}

// storedPeer returns the gateway ID of a member. The bool is false for this gateway, and for a member without a stored record.
func (g *Gossip) storedPeer(n *memberlist.Node) (trust.GatewayID, bool) {
	id, err := trust.ParseGatewayID(n.Name)
	if err != nil || id == g.cfg.Self {
		return trust.GatewayID{}, false
	}
	_, ok := g.cfg.Addr(id)
	return id, ok
}

// Counters returns the counters of packets, streams and drops, by name. All names are always present.
func (g *Gossip) Counters() map[string]uint64 { return g.count.snapshot() }

func (g *Gossip) deliverUsers(ctx context.Context) {
	for {
		select {
		case m := <-g.users:
			if g.cfg.OnUser != nil {
				g.cfg.OnUser(m.peer, m.b)
			}
		case <-ctx.Done():
			return
		}
	}
}

// idlePause is the time between two rounds of memberlist at an idle member.
const idlePause = time.Minute

// idle reports whether memberlist may pause: the gateway is idle, and memberlist has no failure to detect, because
// the caller monitors all members. resumed ends the pause when the gateway becomes active again.
func (g *Gossip) idle() (resumed <-chan struct{}, idle bool) {
	resumed, idle = g.cfg.Activity.Idle()
	unmonitored := func(id trust.GatewayID) bool { return !g.cfg.Monitored(id) }
	if !idle || slices.ContainsFunc(g.Members(), unmonitored) {
		return nil, false
	}
	return resumed, true
}

// smallMesh is the number of members up to which state is exchanged each Tuning.PushPull
// (pushPullScaleThreshold of memberlist).
const smallMesh = 32

// runPushPull periodically exchanges state with a random member, until ctx ends. The state has an entry for each member.
// memberlist's own interval would grow only with the logarithm of their number; this interval grows with the square.
//
// The first exchange comes within Tuning.PushPull in a mesh of any size. That exchange finds the members that joined
// at the same time as this member, and whose broadcasts missed this member.
func (g *Gossip) runPushPull(ctx context.Context) {
	least := g.cfg.Tuning.PushPull
	// Each wait is 0.5 to 1.5 times pause, so the first wait is at most least.
	for pause := least * 2 / 3; ; {
		wait := pause/2 + rand.N(pause)
		if _, idle := g.idle(); idle {
			wait = loop.Aligned(wait) // an idle gateway runs its timers together, and so wakes up less often
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
		members := g.Members()
		if n := len(members); n > 0 {
			if id := members[rand.N(n)]; !g.cfg.Monitored(id) {
				g.Join([]trust.GatewayID{id})
			}
			n = max(n, g.cfg.Crowd.Size())
			// The pause is least × (n/smallMesh)², and never less than least.
			pause = max(least, least/(smallMesh*smallMesh)*time.Duration(n*n))
		}
	}
}

// joinAll exchanges state with all peers that Join named, a few at a time.
func (g *Gossip) joinAll(ctx context.Context, list *memberlist.Memberlist) {
	var wg sync.WaitGroup
	defer wg.Wait()
	slots := make(chan struct{}, maxJoins)
	for {
		select {
		case <-g.joinNow:
		case <-ctx.Done():
			return
		}
		for id, ok := g.nextJoin(); ok; id, ok = g.nextJoin() {
			select {
			case slots <- struct{}{}:
			case <-ctx.Done():
				return
			}
			wg.Go(func() {
				defer func() { <-slots }()
				if addr, ok := g.cfg.Addr(id); ok {
					_, _ = list.Join([]string{joinName(id, addr)}) // memberlist logs a failure
				}
			})
		}
	}
}

// nextJoin removes and returns any peer of g.joins. The bool is false if there is none.
func (g *Gossip) nextJoin() (trust.GatewayID, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for id := range g.joins {
		delete(g.joins, id)
		return id, true
	}
	return trust.GatewayID{}, false
}

// signal wakes the receiver of a channel of capacity 1, without blocking. Signals that are not yet received are merged.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
