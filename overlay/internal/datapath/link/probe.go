package link

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/crypto/chacha20poly1305"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Probe is the content of a probe or a reply:
//
//	0      1              17            33                             52               53        62
//	+------+--------------+-------------+------------------------------+----------------+---------+-----------------+
//	| kind | challenge[16]| boot ID[16] | observed addrport, 19 (reply)| defect (reply) | padding | time u64 (reply)|
//	+------+--------------+-------------+------------------------------+----------------+---------+-----------------+
type Probe struct {
	// Challenge is chosen by the prober and echoed by the reply.
	Challenge [16]byte
	// Boot names the present start of the sender.
	Boot trust.BootID
	// Observed is, in a reply, the source address of the probe as the peer saw it: the reflexive
	// address of STUN. Not valid in a probe.
	Observed netip.AddrPort
	// Defect is, in a reply, what the peer has found wrong with the path: a path.Defect.
	Defect uint8
	// WireGuard is, in a reply that was received, the WireGuard key of the
	// peer whose private half made it: the present or the previous one.
	WireGuard trust.ExchangeKey
	// Time is, in a reply, when the probe arrived: Unix microseconds on the peer's clock. 0 before release 0.3.
	Time int64
}

const (
	kindProbe = 1
	kindReply = 2

	challengeAt = 1
	bootAt      = challengeAt + 16
	observedAt  = bootAt + 16
	observedLen = 1 + 2 + 16
	probeMin    = observedAt + observedLen
	timeAt      = probePayload - 8
	defectAt    = probeMin

	sealOverhead = chacha20poly1305.Overhead

	nonceAt      = headerLen + keyIDLen
	sealedAt     = nonceAt + chacha20poly1305.NonceSizeX
	probeHeader  = sealedAt + sealOverhead
	probePayload = ProbeSize - probeHeader

	// ProbeSize is the length in bytes of every reply and of every probe towards an address that is
	// not validated.
	ProbeSize = 128

	// MaxProbe is the longest MTU probe in bytes: a jumbo frame of 9,000 less
	// the headers of IPv4 and UDP.
	MaxProbe = 9000 - 28
)

var errFormat = errors.New("bad format")

// encodeProbe fills b, which is zero, with a probe or a reply.
func encodeProbe(b []byte, kind byte, pr *Probe) {
	b[0] = kind
	copy(b[challengeAt:], pr.Challenge[:])
	copy(b[bootAt:], pr.Boot[:])
	if kind != kindReply || !pr.Observed.IsValid() {
		return
	}
	if len(b) >= probePayload {
		binary.BigEndian.PutUint64(b[timeAt:], uint64(pr.Time))
		b[defectAt] = pr.Defect
	}
	o := b[observedAt : observedAt+observedLen]
	addr := pr.Observed.Addr().Unmap()
	binary.BigEndian.PutUint16(o[1:], pr.Observed.Port())
	if addr.Is4() {
		o[0] = 4
		a := addr.As4()
		copy(o[3:], a[:])
		return
	}
	o[0] = 6
	a := addr.As16()
	copy(o[3:], a[:])
}

// decodeProbe reads what encodeProbe wrote. Padding is not looked at: it is authenticated, and only
// its length matters.
func decodeProbe(b []byte) (kind byte, pr Probe, err error) {
	if len(b) < probeMin {
		return 0, pr, errFormat
	}
	copy(pr.Challenge[:], b[challengeAt:])
	copy(pr.Boot[:], b[bootAt:])
	switch b[0] {
	case kindProbe:
		return kindProbe, pr, nil
	case kindReply:
		if len(b) >= probePayload {
			pr.Time = int64(binary.BigEndian.Uint64(b[timeAt:]))
			pr.Defect = b[defectAt]
		}
		pr.Observed, err = decodeObserved(b[observedAt : observedAt+observedLen])
		return kindReply, pr, err
	}
	return 0, pr, errFormat
}

func decodeObserved(o []byte) (netip.AddrPort, error) {
	port := binary.BigEndian.Uint16(o[1:])
	var addr netip.Addr
	switch o[0] {
	case 4:
		addr = netip.AddrFrom4([4]byte(o[3:7]))
		if [12]byte(o[7:19]) != [12]byte{} {
			return netip.AddrPort{}, errFormat
		}
	case 6:
		addr = netip.AddrFrom16([16]byte(o[3:19]))
	}
	if !addr.IsValid() || addr.Is4In6() || port == 0 {
		return netip.AddrPort{}, errFormat
	}
	return netip.AddrPortFrom(addr, port), nil
}

// sealProbe makes b, which is zero and as long as the datagram shall be, a probe
// or a reply under keys.
func (p *Port) sealProbe(b []byte, keys *pairKeys, kind byte, pr *Probe) {
	begin(b, typeProbe)
	copy(b[headerLen:], keys.sendID[:])
	_, _ = rand.Read(b[nonceAt:sealedAt]) // never fails (crypto/rand)
	plain := b[sealedAt : len(b)-sealOverhead]
	encodeProbe(plain, kind, pr)
	keys.send.Seal(plain[:0], b[nonceAt:sealedAt], plain, associated(b[:sealedAt]))
	p.tags.put(b)
}

// SendProbe probes a peer at an address; a reply goes to the handler. challenge must be fresh and
// unpredictable. size is the length of the datagram in bytes, from ProbeSize to MaxProbe; anything
// above ProbeSize is an MTU probe, for validated addresses only, and is sent with fragmentation
// forbidden. During a key change probes alternate between the keys, and once the peer has replied
// there are two per call.
//
// Errors: ErrUnknownPeer, net.ErrClosed, what the socket reports. Safe for concurrent use.
func (p *Port) SendProbe(peer trust.GatewayID, way via.Path, challenge [16]byte, size int) error {
	if size < ProbeSize || size > MaxProbe {
		return fmt.Errorf("probe of %d bytes: want %d to %d", size, ProbeSize, MaxProbe)
	}
	pe := p.peer(peer)
	if pe == nil {
		return ErrUnknownPeer
	}
	to := way.Name()
	if !to.IsValid() || to.Port() == 0 {
		return fmt.Errorf("probe to %v: no address", to)
	}
	if err := p.secondPorts.keepOpen(way); err != nil {
		return err
	}
	p.reveal(peer, way)
	pe.endpoint.use.any.Store(false)
	var e conn.Endpoint
	if size == ProbeSize && !measures(challenge) {
		e = p.sources.forProbe(p.sock, to)
	} else { // losing it says nothing about the path
		e = p.sources.to(p.sock, to)
	}
	first, second := pe.probeKeys()
	err := p.sendProbe(peer, first, e, challenge, size)
	if second != nil {
		err = errors.Join(err, p.sendProbe(peer, second, e, challenge, size))
	}
	return err
}

func (p *Port) sendProbe(peer trust.GatewayID, keys *pairKeys, to conn.Endpoint, challenge [16]byte, size int) error {
	pk := packets.Get().(*packet)
	defer packets.Put(pk)
	b := pk.data[:min(size, MaxDatagram)]
	if size > MaxDatagram {
		b = make([]byte, size)
	}
	clear(b)
	p.sealProbe(b, keys, kindProbe, &Probe{Challenge: challenge, Boot: p.own.Boot})
	if p.held(peer, measures(challenge), b, to, &p.counters.probesSent) {
		return nil
	}
	if size == ProbeSize {
		return p.write(pk, b, to, &p.counters.probesSent)
	}
	return p.sent(p.sock.sendWhole(b, to), &p.counters.probesSent)
}

// receiveProbe handles a probe or a reply whose tag holds.
func (p *Port) receiveProbe(b []byte, f frame, from conn.Endpoint) {
	if len(b) < ProbeSize {
		p.counters.short.Add(1)
		return
	}
	owner, ok := p.lookup(keyID(b[headerLen:nonceAt]))
	if !ok || owner.session != nil {
		p.counters.unknownKey.Add(1)
		return
	}
	keys := owner.keys
	plain, err := keys.receive.Open(b[sealedAt:sealedAt], b[nonceAt:sealedAt], b[sealedAt:], associated(b[:sealedAt]))
	if err != nil {
		p.counters.seal.Add(1)
		return
	}
	kind, pr, err := decodeProbe(plain)
	switch {
	case err != nil:
		p.counters.format.Add(1)
	case kind == kindProbe:
		defect, answer := p.decide(owner.peer.id, pathOf(from))
		if !answer {
			return
		}
		owner.peer.asked.Store(time.Now().UnixNano())
		p.sources.heard(p.sock, from)
		p.reply(owner.peer.id, keys, &Probe{Challenge: pr.Challenge, Defect: defect}, f, from)
		if h := p.handler.Load(); h != nil {
			(*h).OnProbe(owner.peer.id, pr.Boot)
			(*h).OnProbeFrom(owner.peer.id, pathOf(from))
		}
	case len(b) != ProbeSize:
		p.counters.format.Add(1)
	default:
		pr.WireGuard = keys.peerWireGuard
		p.receiveReply(owner, pr, from)
	}
}

// reply answers a probe to where it came from. The answer is never longer than the probe.
func (p *Port) reply(peer trust.GatewayID, keys *pairKeys, answer *Probe, f frame, from conn.Endpoint) {
	observed := endpointAddr(from)
	if remote := p.secondPorts.find(pathOf(from)).remote; remote.IsValid() {
		observed = remote
	}
	if !observed.IsValid() || observed.Port() == 0 {
		return
	}
	p.counters.probes.Add(1)
	answer.Boot = p.own.Boot
	answer.Observed = observed
	answer.Time = time.Now().UnixMicro()
	_ = p.sendInFrame(peer, keys, kindReply, answer, f, from, nil) // counted; a lost answer is asked for again
}

// Responder is a Handler that decides about the reply to each authenticated probe. Without one, all are answered.
type Responder interface {
	// Answer returns Probe.Defect, and false if there is to be no reply. Then the Handler is not called either.
	Answer(peer trust.GatewayID, from via.Path) (defect uint8, reply bool)
}

func (p *Port) decide(peer trust.GatewayID, from via.Path) (defect uint8, reply bool) {
	if h := p.handler.Load(); h != nil {
		if r, ok := (*h).(Responder); ok {
			return r.Answer(peer, from)
		}
	}
	return 0, true
}

// receiveReply gives a reply to the handler. If it counts, the peer holds these
// keys, and what we send uses them from now on.
func (p *Port) receiveReply(owner keyOwner, pr Probe, from conn.Endpoint) {
	h := p.handler.Load()
	if h == nil {
		p.counters.noHandler.Add(1)
		return
	}
	if !pathOf(from).IsDirect() {
		pr.Observed = netip.AddrPort{} // only the peer's name for this path
	}
	if !(*h).Probe(pathOf(from), owner.peer.id, pr) {
		p.counters.challenge.Add(1)
		return
	}
	if way := pathOf(from); way.IsTLS() && p.tunnels != nil {
		p.tunnels.Identify(way, owner.peer.id)
	}
	owner.peer.hear(owner.keys)
	p.follow(owner.peer, from)
	p.counters.replies.Add(1) // last, so that a reader of the counter sees the effects of the reply
}
