package link

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"time"

	"golang.org/x/crypto/chacha20poly1305"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// A probe tests a path. It carries a random challenge, and the peer echoes the challenge in a reply to the probe's source.
// The peer needs no state for that. Probe and reply are both encrypted under a probe key, with XChaCha20-Poly1305:
//
//	| type | version | mesh tag[8] | key ID[8] | random nonce[24] | ciphertext | authentication tag[16] |

// Probe is the plaintext of a probe or a reply:
//
//	0      1              17            33                             52               53              54        62
//	+------+--------------+-------------+------------------------------+----------------+---------------+---------+-----------------+
//	| kind | challenge[16]| boot ID[16] | observed addrport, 19 (reply)| defect (reply) | slack (reply) | padding | time u64 (reply)|
//	+------+--------------+-------------+------------------------------+----------------+---------------+---------+-----------------+
type Probe struct {
	// Challenge is chosen by the prober and echoed by the reply.
	Challenge [16]byte
	// Boot is the current boot ID of the sender.
	Boot trust.BootID
	// Observed is, in a reply, the source address of the probe as the peer saw it: the reflexive
	// address of STUN. Not valid in a probe.
	Observed netip.AddrPort
	// Defect is, in a reply, what the peer has found wrong with the path: a path.Defect.
	Defect uint8
	// Slack is, in a reply, how much the peer adds to its own timeouts because it is overloaded. It is rounded down to slackUnit.
	Slack time.Duration
	// AvoidsAES is set in a framed probe whose sender has found a filter of AES-256-GCM. It has the place of Defect.
	AvoidsAES bool
	// WireGuard is set in a received reply. It is the peer's WireGuard key from which the reply's pair key was derived:
	// either the current or the previous key.
	WireGuard trust.ExchangeKey
	// Time is, in a reply, when the probe arrived: Unix microseconds on the peer's clock. 0 before release 0.3.
	Time int64
}

const (
	kindProbe = 1
	kindReply = 2

	// These offsets are in the plaintext.
	challengeAt = 1
	bootAt      = challengeAt + 16
	observedAt  = bootAt + 16
	observedLen = 1 + 2 + 16
	probeMin    = observedAt + observedLen
	timeAt      = probePayload - 8
	defectAt    = probeMin
	slackAt     = defectAt + 1

	slackUnit = 100 * time.Millisecond

	sealOverhead = chacha20poly1305.Overhead

	// These offsets are in the datagram. probeHeader is the length of everything but the plaintext, and probePayload is
	// the length of the plaintext in a datagram of ProbeSize.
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

// encodeProbe writes the plaintext of a probe or a reply into b, which must be zeroed.
func encodeProbe(b []byte, kind byte, pr *Probe) {
	b[0] = kind
	copy(b[challengeAt:], pr.Challenge[:])
	copy(b[bootAt:], pr.Boot[:])
	if pr.AvoidsAES {
		b[defectAt] = 1
	}
	if kind != kindReply || !pr.Observed.IsValid() {
		return
	}
	if len(b) >= probePayload {
		binary.BigEndian.PutUint64(b[timeAt:], uint64(pr.Time))
		b[defectAt] = pr.Defect
		b[slackAt] = byte(min(pr.Slack/slackUnit, math.MaxUint8))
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

// decodeProbe parses what encodeProbe wrote. It ignores the padding, which is authenticated and only adds length.
func decodeProbe(b []byte) (kind byte, pr Probe, err error) {
	if len(b) < probeMin {
		return 0, pr, errFormat
	}
	copy(pr.Challenge[:], b[challengeAt:])
	copy(pr.Boot[:], b[bootAt:])
	switch b[0] {
	case kindProbe:
		pr.AvoidsAES = len(b) >= probePayload && b[defectAt] == 1
		return kindProbe, pr, nil
	case kindReply:
		if len(b) >= probePayload {
			pr.Time = int64(binary.BigEndian.Uint64(b[timeAt:]))
			pr.Defect = b[defectAt]
			pr.Slack = time.Duration(b[slackAt]) * slackUnit
		}
		pr.Observed, err = decodeObserved(b[observedAt : observedAt+observedLen])
		return kindReply, pr, err
	}
	return 0, pr, errFormat
}

// decodeObserved parses the observed address: the IP version in one byte, the port, and 16 bytes of address. An IPv4
// address is followed by zeros.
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

// sealProbe writes an encrypted probe or reply into b. b must be zeroed, and its length is the length of the datagram.
func (p *Port) sealProbe(b []byte, keys *pairKeys, kind byte, pr *Probe) {
	writeHeader(b, typeProbe)
	copy(b[headerLen:], keys.sendID[:])
	_, _ = rand.Read(b[nonceAt:sealedAt]) // never fails (crypto/rand)
	plain := b[sealedAt : len(b)-sealOverhead]
	encodeProbe(plain, kind, pr)
	keys.send.Seal(plain[:0], b[nonceAt:sealedAt], plain, associatedData(b[:sealedAt]))
	p.tags.put(b)
}

// SendProbe probes a peer on a path; a reply goes to the handler. challenge must be fresh and unpredictable.
//
// size is the length of the datagram in bytes, from ProbeSize to MaxProbe. Anything above ProbeSize is an MTU probe,
// which is for validated addresses only, and is sent with fragmentation forbidden.
//
// During a key change, probes alternate between the pair keys. Once the peer has replied, each call sends two probes.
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
	// A path from a second port needs its socket, and a relayed path needs its endpoint. Other paths need neither.
	if err := p.secondPorts.keepOpen(way); err != nil {
		return err
	}
	p.resolveRelay(peer, way)
	pe.endpoint.use.any.Store(false) // the next packet is reported to Users.Any
	// Choose the local address. When ordinary probes are lost, forProbe tries other local addresses.
	var e conn.Endpoint
	if size == ProbeSize && !measures(challenge) {
		e = p.sources.forProbe(p.sock, to)
	} else { // the loss of an MTU probe, or of the probe of a latency measurement, says nothing about the local address
		e = p.sources.forTraffic(p.sock, to)
	}
	first, second := pe.probeKeys()
	err := p.sendProbe(peer, first, e, challenge, size)
	if second != nil {
		err = errors.Join(err, p.sendProbe(peer, second, e, challenge, size))
	}
	return err
}

// sendProbe sends one probe under one pair key.
func (p *Port) sendProbe(peer trust.GatewayID, keys *pairKeys, to conn.Endpoint, challenge [16]byte, size int) error {
	pk := packets.Get().(*packet)
	defer packets.Put(pk)
	b := pk.data[:min(size, MaxDatagram)]
	if size > MaxDatagram {
		b = make([]byte, size)
	}
	clear(b)
	p.sealProbe(b, keys, kindProbe, &Probe{Challenge: challenge, Boot: p.own.Boot})
	if p.takenByHolder(peer, measures(challenge), b, to, &p.counters.probesSent) {
		return nil
	}
	if size == ProbeSize {
		return p.write(pk, b, to, &p.counters.probesSent)
	}
	return p.countSend(p.sock.sendWhole(b, to), &p.counters.probesSent)
}

// receiveProbe decrypts a probe or a reply, whose mesh tag the caller has verified. It answers a probe, and passes a reply
// to the handler. f is the WireGuard message type that the probe imitates, if any (framed.go); the answer imitates it too.
func (p *Port) receiveProbe(b []byte, f frame, from conn.Endpoint) {
	if len(b) < ProbeSize {
		p.counters.short.Add(1)
		return
	}
	owner, ok := p.lookup(keyID(b[headerLen:nonceAt]))
	if !ok || owner.session != nil { // a key with a session is for gossip
		p.counters.unknownKey.Add(1)
		return
	}
	keys := owner.keys
	plain, err := keys.receive.Open(b[sealedAt:sealedAt], b[nonceAt:sealedAt], b[sealedAt:], associatedData(b[:sealedAt]))
	if err != nil {
		p.counters.seal.Add(1)
		return
	}
	kind, pr, err := decodeProbe(plain)
	switch {
	case err != nil:
		p.counters.format.Add(1)
	case kind == kindProbe:
		defect, slack, answer := p.askResponder(owner.peer.id, pathOf(from))
		if !answer {
			return
		}
		if pr.AvoidsAES {
			p.avoidAES(owner.peer)
		}
		owner.peer.lastProbed.Store(time.Now().UnixNano())
		p.sources.noteProbe(p.sock, from)
		p.reply(owner.peer.id, keys, &Probe{Challenge: pr.Challenge, Defect: defect, Slack: slack}, f, from)
		if h := p.handler.Load(); h != nil {
			(*h).OnProbe(owner.peer.id, pr.Boot)
			(*h).OnProbeFrom(owner.peer.id, pathOf(from))
		}
	case len(b) != ProbeSize: // a reply always has this size
		p.counters.format.Add(1)
	case f == aesFrame: // the prober waits for the reply in dataFrame
		owner.peer.lastAESReply.Store(time.Now().UnixNano())
		owner.peer.loneReplies.Store(0)
	case f == dataFrame && owner.peer.lacksAESReply():
		// The prober lacks this reply, so it sends another framed probe, which repeats the test or tells the peer.
		if owner.peer.loneReplies.Add(1) >= aesTests {
			p.avoidAES(owner.peer)
		}
	default:
		pr.WireGuard = keys.peerWireGuard
		p.receiveReply(owner, pr, from)
	}
}

// reply completes answer, and sends it to where the probe came from. The reply is never longer than the probe.
func (p *Port) reply(peer trust.GatewayID, keys *pairKeys, answer *Probe, f frame, from conn.Endpoint) {
	observed := endpointAddr(from)
	// The name of a path from a second port is synthetic, so report the peer's real address.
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
	_ = p.sendInFrame(peer, keys, kindReply, answer, f, from, nil) // a failure is counted, and the peer probes again
}

// Responder is an optional interface of a Handler, which decides about the reply to each authenticated probe. Without a
// Responder, the Port answers all probes.
type Responder interface {
	// Answer returns the reply's Probe.Defect and Probe.Slack. If reply is false, the Port sends no reply and calls neither
	// OnProbe nor OnProbeFrom.
	Answer(peer trust.GatewayID, from via.Path) (defect uint8, slack time.Duration, reply bool)
}

func (p *Port) askResponder(peer trust.GatewayID, from via.Path) (defect uint8, slack time.Duration, reply bool) {
	if h := p.handler.Load(); h != nil {
		if r, ok := (*h).(Responder); ok {
			return r.Answer(peer, from)
		}
	}
	return 0, 0, true
}

// receiveReply passes a reply to the handler. If the reply answers an outstanding challenge, it proves that the peer holds
// the pair key and that the path works. The Port then prefers that key and the reply's local address.
func (p *Port) receiveReply(owner keyOwner, pr Probe, from conn.Endpoint) {
	h := p.handler.Load()
	if h == nil {
		p.counters.noHandler.Add(1)
		return
	}
	if !pathOf(from).IsDirect() {
		pr.Observed = netip.AddrPort{} // no reflexive address, only the peer's name for this path
	}
	if !(*h).Probe(pathOf(from), owner.peer.id, pr) {
		p.counters.challenge.Add(1)
		return
	}
	if way := pathOf(from); way.IsTLS() && p.tunnels != nil {
		p.tunnels.Identify(way, owner.peer.id) // the connection counts against the peer's limit instead of its address's limit
	}
	owner.peer.noteReply(owner.keys)
	p.adoptSource(owner.peer, from)
	p.counters.replies.Add(1) // last, so that a reader of the counter sees the effects of the reply
}
