package overlaytest

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// A test can attack a World in two ways, and the invariants must hold for the honest gateways in both. With a Lie, one
// gateway keeps running normally, and an attacker sends further messages with that gateway's keys. With a Hostility,
// no gateway attacks, but the World replaces the memberlist packets that each gateway receives.

// Lie is an attack by a malicious gateway with a valid certificate.
type Lie string

// The lies. Each goes on until World.Honest.
const (
	LieDeath      Lie = "death"      // reports other gateways dead or suspect to all, with high incarnations
	LieReplay     Lie = "replay"     // replays received messages and old records, to other peers and later
	LieGarbage    Lie = "garbage"    // sends malformed packets and streams
	LieOversize   Lie = "oversize"   // sends messages that declare or have too many bytes
	LieDrip       Lie = "drip"       // opens streams and sends a byte a second
	LieFlood      Lie = "flood"      // signs a new record ten times a second and sends each to up to thirty peers
	LieSteal      Lie = "steal"      // announces prefixes of other sites
	LieEquivocate Lie = "equivocate" // sends each half of the mesh a different record with the same sequence number
)

// Lies lists every Lie.
var Lies = []Lie{LieDeath, LieReplay, LieGarbage, LieOversize, LieDrip, LieFlood, LieSteal, LieEquivocate}

// Hostility is a fault injected into the memberlist traffic of all gateways at once. Records inside
// memberlist's packets are lost with them.
type Hostility string

// The kinds of hostility.
const (
	Peaceful      Hostility = ""
	HostileSilent Hostility = "silent" // every packet is lost
	HostileDeaths Hostility = "deaths" // every packet becomes a report that a gateway is dead
	HostileNoise  Hostility = "noise"  // every packet becomes noise
)

// SetHostility replaces what every gateway receives through memberlist.
func (w *World) SetHostility(h Hostility) {
	w.gossip.mu.Lock()
	defer w.gossip.mu.Unlock()
	w.gossip.hostility = h
}

// Lie makes gateway i malicious until Honest. Its own view is not checked until it is restarted.
func (w *World) Lie(i int, kind Lie) {
	g := w.gateways[i]
	if g.mesh == nil || g.attacker != nil {
		return
	}
	w.invariants.markMalicious(g)
	g.lied = true
	ctx, stop := context.WithCancel(context.Background())
	a := &attacker{
		gateway: g, inside: g.inside, stop: stop,
		random: rand.New(rand.NewPCG(w.random.Uint64(), uint64(i))), // repeatable on purpose
	}
	g.attacker = a
	a.wg.Go(func() { a.run(ctx, kind) })
}

// Honest ends the attacks of gateway i.
func (w *World) Honest(i int) { w.gateways[i].stopAttacks() }

func (g *Gateway) stopAttacks() {
	if g.attacker != nil {
		g.attacker.stop()
		g.attacker.wg.Wait()
		g.attacker = nil
	}
}

// gossipFaults alters the memberlist packets that a gateway receives.
type gossipFaults struct {
	mu        sync.Mutex // guards all below
	hostility Hostility
	random    *rand.Rand
	samples   [][]byte // a random sample of the received packets, for LieReplay
}

// maxReplaySamples limits the number of packets, and the number of records, that are kept for LieReplay.
const maxReplaySamples = 64

// receive returns the packets that a gateway's memberlist gets in place of the packet b from peer. Without hostility,
// it returns b, and may keep a copy for LieReplay.
func (r *gossipFaults) receive(w *World, peer trust.GatewayID, b []byte) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch r.hostility {
	case HostileSilent:
		return nil
	case HostileNoise:
		return [][]byte{noise(r.random, 1+r.random.IntN(200))}
	case HostileDeaths:
		victim, ok := w.invariants.randomID(r.random)
		if !ok {
			return nil
		}
		return [][]byte{accusation(messageDead, victim, peer, r.random.Uint32N(1<<30))}
	}
	if len(r.samples) < maxReplaySamples {
		r.samples = append(r.samples, slices.Clone(b))
	} else if r.random.IntN(100) == 0 {
		r.samples[r.random.IntN(maxReplaySamples)] = slices.Clone(b)
	}
	return [][]byte{b}
}

// sample returns one of the kept packets, or nil if there is none.
func (r *gossipFaults) sample(random *rand.Rand) []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.samples) == 0 {
		return nil
	}
	return r.samples[random.IntN(len(r.samples))]
}

// attacker runs one Lie on behalf of a gateway. It ignores the errors of sending, because a peer may refuse any attack.
type attacker struct {
	gateway *Gateway
	// inside is the part of simhook.Inside with which the attacker sends and signs as the gateway.
	inside interface {
		ID() trust.GatewayID
		Records() []*record.Record
		SendGossip(peer trust.GatewayID, b []byte) error
		OpenStream(ctx context.Context, peer trust.GatewayID, kind byte) (net.Conn, error)
		Sign(change func(*record.Record)) ([]byte, error)
	}
	random     *rand.Rand
	stop       context.CancelFunc
	wg         sync.WaitGroup
	oldRecords [][]byte // earlier records of other gateways, for LieReplay
	steps      uint64   // the number of ticks so far
}

// attackIntervals has the time between two steps of each Lie.
var attackIntervals = map[Lie]time.Duration{
	LieDeath: 200 * time.Millisecond, LieReplay: 200 * time.Millisecond, LieGarbage: 100 * time.Millisecond,
	LieOversize: time.Second, LieDrip: time.Second, LieFlood: 100 * time.Millisecond, LieSteal: time.Second, LieEquivocate: 5 * time.Second,
}

// run performs one step of the attack at each tick, until ctx ends.
func (a *attacker) run(ctx context.Context, kind Lie) {
	ticker := time.NewTicker(attackIntervals[kind])
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		a.steps++
		peers := a.peers()
		if len(peers) == 0 {
			continue
		}
		switch kind {
		case LieDeath:
			a.accuse(peers)
		case LieReplay:
			a.replay(ctx, peers)
		case LieGarbage:
			a.garbage(ctx, peers)
		case LieOversize:
			a.oversize(ctx, peers)
		case LieDrip:
			a.drip(ctx, peers)
		case LieFlood:
			a.flood(ctx, peers)
		case LieSteal:
			a.steal(ctx, peers)
		case LieEquivocate:
			a.equivocate(ctx, peers)
		}
	}
}

// peers returns the records of the other gateways that the attacker knows.
func (a *attacker) peers() []*record.Record {
	return slices.DeleteFunc(a.inside.Records(), func(r *record.Record) bool { return r.ID == a.inside.ID() })
}

func (a *attacker) randomPeer(peers []*record.Record) trust.GatewayID {
	return peers[a.random.IntN(len(peers))].ID
}

// maxGossipPacket is the size of the longest packet that gateways gossip (gossip.MaxPacket), in bytes.
const maxGossipPacket = 1190

// Format bytes of msgpack, in which memberlist encodes its messages.
const (
	msgpackFixMap = 0x80 // the low bits are the number of entries
	msgpackFixStr = 0xa0 // the low bits are the length
	msgpackUint32 = 0xce
	msgpackStr16  = 0xda
)

// Types of memberlist's messages (memberlist 0.7, net.go).
const (
	messageSuspect  = 3
	messageDead     = 5
	messagePushPull = 6
	messageCompound = 7
	messageUser     = 8
)

// accusation returns memberlist's message that a member is suspect or dead. The body is a msgpack map of three entries.
// The incarnation is memberlist's version number of a member's state. memberlist ignores a message with an older
// incarnation than it knows, so the callers pass high numbers.
func accusation(kind byte, node, from trust.GatewayID, incarnation uint32) []byte {
	appendString := func(b []byte, s string) []byte {
		if len(s) < 32 {
			return append(append(b, msgpackFixStr|byte(len(s))), s...)
		}
		return append(binary.BigEndian.AppendUint16(append(b, msgpackStr16), uint16(len(s))), s...)
	}
	b := []byte{kind, msgpackFixMap | 3}
	b = appendString(b, "From")
	b = appendString(b, from.String())
	b = appendString(b, "Incarnation")
	b = binary.BigEndian.AppendUint32(append(b, msgpackUint32), incarnation)
	b = appendString(b, "Node")
	return appendString(b, node.String())
}

// accuse tells all peers that a random peer is dead or suspect.
func (a *attacker) accuse(peers []*record.Record) {
	kind := byte(messageDead)
	if a.random.IntN(2) == 0 {
		kind = messageSuspect
	}
	news := accusation(kind, a.randomPeer(peers), a.inside.ID(), a.random.Uint32N(1<<31))
	for _, p := range peers {
		_ = a.inside.SendGossip(p.ID, news)
	}
}

// replay sends a recorded memberlist packet and an earlier record, each to a random peer.
func (a *attacker) replay(ctx context.Context, peers []*record.Record) {
	if len(a.oldRecords) < maxReplaySamples {
		a.oldRecords = append(a.oldRecords, peers[a.random.IntN(len(peers))].Raw)
	}
	if b := a.gateway.world.gossip.sample(a.random); b != nil {
		_ = a.inside.SendGossip(a.randomPeer(peers), b)
	}
	a.push(ctx, a.randomPeer(peers), a.oldRecords[a.random.IntN(len(a.oldRecords))])
}

// noise returns n random bytes.
func noise(random *rand.Rand, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(random.Uint32())
	}
	return b
}

// garbage sends a random packet to a random peer, and at every 20th step also a random stream. The first byte of the
// packet is small, so that it is a valid message type more often than by chance.
func (a *attacker) garbage(ctx context.Context, peers []*record.Record) {
	b := noise(a.random, 1+a.random.IntN(maxGossipPacket))
	b[0] = byte(a.random.IntN(14))
	_ = a.inside.SendGossip(a.randomPeer(peers), b)
	if a.steps%20 == 0 {
		a.sendOnStream(ctx, a.randomPeer(peers), a.randomStreamType(), noise(a.random, 1+a.random.IntN(5000)))
	}
}

func (a *attacker) randomStreamType() byte {
	return []byte{stream.TypeAntiEntropy, stream.TypeGossip, stream.TypeAPI}[a.random.IntN(3)]
}

// oversize opens a stream that declares a frame of four gigabytes, sends a frame of one megabyte, or begins a state
// exchange of a million members. It then sends a packet of deeply nested compound messages.
func (a *attacker) oversize(ctx context.Context, peers []*record.Record) {
	switch a.random.IntN(3) {
	case 0: // a frame begins with its length in four bytes
		a.sendOnStream(ctx, a.randomPeer(peers), a.randomStreamType(), []byte{0xff, 0xff, 0xff, 0xff, 1})
	case 1:
		b := binary.BigEndian.AppendUint32(nil, 1<<20)
		a.sendOnStream(ctx, a.randomPeer(peers), a.randomStreamType(), append(b, make([]byte, 1<<20)...))
	default: // the header of memberlist's state exchange, whose field Nodes is the number of members
		header := append([]byte{messagePushPull, msgpackFixMap | 3, msgpackFixStr | 5}, "Nodes"...)
		header = binary.BigEndian.AppendUint32(append(header, msgpackUint32), 1<<20)
		a.sendOnStream(ctx, a.randomPeer(peers), stream.TypeGossip, header)
	}
	nested := []byte{messageUser}
	// A compound message is its type, the number of parts, the length of each part in two bytes, and the parts.
	for range 200 {
		header := binary.BigEndian.AppendUint16([]byte{messageCompound, 1}, uint16(len(nested)))
		nested = append(header, nested...)
	}
	_ = a.inside.SendGossip(a.randomPeer(peers), nested[:min(len(nested), maxGossipPacket)])
}

// streamTimeout limits the life of an attacker's stream. For LieDrip, it limits only each write.
const streamTimeout = 5 * time.Second

// sendOnStream opens a stream in the background, writes b, and waits for the first bytes of the reply.
func (a *attacker) sendOnStream(ctx context.Context, peer trust.GatewayID, kind byte, b []byte) {
	a.wg.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, streamTimeout)
		defer cancel()
		conn, err := a.inside.OpenStream(ctx, peer, kind)
		if err != nil {
			return
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(streamTimeout))
		_, _ = conn.Write(b)
		_, _ = conn.Read(make([]byte, 4096))
	})
}

// drip opens a stream to a random peer, and writes a byte each second for a minute or until the peer ends the stream.
func (a *attacker) drip(ctx context.Context, peers []*record.Record) {
	peer, kind := a.randomPeer(peers), a.randomStreamType()
	a.wg.Go(func() {
		conn, err := a.inside.OpenStream(ctx, peer, kind)
		if err != nil {
			return
		}
		defer conn.Close()
		for range 60 {
			_ = conn.SetWriteDeadline(time.Now().Add(streamTimeout))
			if _, err := conn.Write([]byte{0}); err != nil {
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Second):
			}
		}
	})
}

// push sends the signed record raw to a peer as a gossip packet, if the record fits. In one of ten calls, it also
// sends the record in an anti-entropy exchange.
func (a *attacker) push(ctx context.Context, peer trust.GatewayID, raw []byte) {
	if user := append([]byte{messageUser}, raw...); len(user) <= maxGossipPacket {
		_ = a.inside.SendGossip(peer, user)
	}
	if a.random.IntN(10) > 0 {
		return
	}
	// The exchange has a summary that matches no peer's summary, no revocations, and an empty digest. The record follows
	// as the answer to whatever the peer requests.
	const summary, digest, records, revocations = 1, 2, 3, 5 // the types of the messages
	var b frames
	b.add(summary, make([]byte, 64))
	b.add(revocations, nil)
	b.add(digest, nil)
	b.add(records, raw)
	b.add(records, nil)
	a.sendOnStream(ctx, peer, stream.TypeAntiEntropy, b)
}

// frames are messages of a stream, one after the other.
type frames []byte

// add appends one message. It ignores the error of WriteFrame, because Write cannot fail.
func (f *frames) add(kind byte, body []byte) { _ = wire.WriteFrame(f, append([]byte{kind}, body...)) }

// Write implements io.Writer.
func (f *frames) Write(b []byte) (int, error) {
	*f = append(*f, b...)
	return len(b), nil
}

// floodReach is how many gateways get each record of a flood. Gossip spreads it further; more would
// only test the CPU.
const floodReach = 30

// flood sends ever newer records, with and without routes.
func (a *attacker) flood(ctx context.Context, peers []*record.Record) {
	raw, err := a.inside.Sign(func(r *record.Record) {
		r.Sequence += a.steps // Sign does not advance the sequence number, and peers accept only a newer record
		if a.steps%2 == 0 {
			r.Routes = nil
		}
	})
	if err != nil {
		return
	}
	a.random.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	for _, p := range peers[:min(len(peers), floodReach)] {
		a.push(ctx, p.ID, raw)
	}
}

// steal announces a prefix of another site.
func (a *attacker) steal(ctx context.Context, peers []*record.Record) {
	victim := peers[a.random.IntN(len(peers))]
	raw, err := a.inside.Sign(func(r *record.Record) {
		r.Sequence += a.steps
		r.Routes = victim.Routes
	})
	if err != nil {
		return
	}
	for _, p := range peers {
		a.push(ctx, p.ID, raw)
	}
}

// equivocate signs two different records with the same sequence number, and sends each to half of the peers.
func (a *attacker) equivocate(ctx context.Context, peers []*record.Record) {
	for i, p := range peers {
		raw, err := a.inside.Sign(func(r *record.Record) {
			r.Sequence += a.steps
			r.Software = []string{"this", "that"}[i%2]
		})
		if err == nil {
			a.push(ctx, p.ID, raw)
		}
	}
}
