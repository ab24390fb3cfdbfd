package gossip

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"net/netip"

	"github.com/hashicorp/memberlist"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

const (
	maxNesting    = 2       // the levels of compound messages; memberlist writes only one level
	maxMessages   = 64      // the messages in one packet
	maxStateNodes = 4096    // the members in one state exchange
	maxStateBytes = 4 << 20 // the size of one state exchange

	// An incarnation number is the version of a claim about a member, and the highest number wins. A member refutes
	// a claim about itself with a number that is one above that of the claim, and the number can wrap around.
	// The filter accepts claims about other members up to maxIncarnation, but claims about this member only up to
	// maxRefuted. No peer can therefore push our number so high that other members drop our own messages.
	maxIncarnation = 1 << 31
	maxRefuted     = 1 << 30
)

// versions is the field Vsn that every member must announce: the lowest and the highest protocol version of memberlist,
// the version in use, and three zeros for the delegate. A single member with other versions would make memberlist
// refuse every state exchange.
var versions = []byte{memberlist.ProtocolVersionMin, memberlist.ProtocolVersionMax, protocolVersion, 0, 0, 0}

// filter validates the messages of peers, and re-encodes those that may pass. It keeps no state and is safe for
// concurrent use.
//
// There is a method for each type of message. Such a method adds a valid message to the result, and counts and skips
// a message with invalid content. It returns an error if the whole packet must be dropped.
type filter struct {
	self  trust.GatewayID
	name  string                                   // memberlist's name for self
	addr  func(trust.GatewayID) (netip.Addr, bool) // Config.Addr
	count *counters
}

// filtered has the messages of a packet that have passed the filter.
type filtered struct {
	messages  [][]byte // for memberlist
	users     [][]byte // for OnUser; they alias the packet
	indirects int      // the number of indirect pings among messages
}

// Reasons to drop a whole packet.
var (
	errType     = errors.New("message type is not accepted")
	errNesting  = errors.New("too many messages or levels")
	errChecksum = errors.New("wrong checksum")
)

// packet validates a packet. An error means that nothing of it may pass.
//
//	12 ‖ CRC-32[4] ‖ message          outermost only
//	7 ‖ n ‖ length u16 × n ‖ messages  compound
//	type ‖ msgpack                     all others; user messages have no msgpack
func (f *filter) packet(peer trust.GatewayID, b []byte) (filtered, error) {
	var v filtered
	if len(b) > 0 && b[0] == typeChecksum {
		if len(b) <= checksumOverhead || binary.BigEndian.Uint32(b[1:]) != crc32.ChecksumIEEE(b[checksumOverhead:]) {
			return filtered{}, errChecksum
		}
		b = b[checksumOverhead:]
	}
	if err := f.message(peer, b, maxNesting, &v); err != nil {
		return filtered{}, err
	}
	return v, nil
}

// message filters one message of any type into v. levels is how many more levels of compound messages are allowed.
func (f *filter) message(peer trust.GatewayID, b []byte, levels int, v *filtered) error {
	if len(b) == 0 {
		return errFormat
	}
	if len(v.messages)+len(v.users) >= maxMessages {
		return errNesting
	}
	body := b[1:]
	switch b[0] {
	case typeCompound:
		return f.compound(peer, body, levels, v)
	case typePing:
		return f.ping(peer, body, v)
	case typeIndirectPing:
		return f.indirectPing(peer, body, v)
	case typeAck, typeNack:
		return f.ack(b[0], body, v)
	case typeSuspect, typeDead:
		return f.suspectOrDead(b[0], body, v)
	case typeAlive:
		return f.alive(body, v)
	case typeUser:
		return f.user(body, v)
	}
	return errType
}

// compound filters each of the messages that a compound message contains.
func (f *filter) compound(peer trust.GatewayID, b []byte, levels int, v *filtered) error {
	if levels == 0 {
		return errNesting
	}
	if len(b) < 1 {
		return errFormat
	}
	headerLen := 1 + 2*int(b[0]) // the number of parts, and the length of each part
	if len(b) < headerLen {
		return errFormat
	}
	lengths, parts := b[1:headerLen], b[headerLen:]
	for ; len(lengths) > 0; lengths = lengths[2:] {
		n := int(binary.BigEndian.Uint16(lengths))
		if n > len(parts) {
			return errFormat
		}
		if err := f.message(peer, parts[:n], levels-1, v); err != nil {
			return err
		}
		parts = parts[n:]
	}
	return nil
}

// decode reads b into fields. b must be exactly one msgpack map.
func decode(b []byte, fields []field) error {
	d := newDecoder(b)
	if err := d.message(fields); err != nil || d.left > 0 {
		return errFormat
	}
	return nil
}

// pass encodes a message from its validated fields, and adds it to the messages for memberlist.
func (v *filtered) pass(typ byte, fields []field) {
	v.messages = append(v.messages, appendFields([]byte{typ}, fields))
}

// ping passes a ping that is for this gateway, and names its real sender as the source. memberlist sends the ack to that
// source, so a forged source would direct the ack at another gateway.
func (f *filter) ping(peer trust.GatewayID, b []byte, v *filtered) error {
	var p ping
	if err := decode(b, p.fields()); err != nil {
		return err
	}
	if p.node != f.name || !f.isSource(peer, &p) {
		f.count.add(dropSource)
		return nil
	}
	v.pass(typePing, p.fields())
	return nil
}

// indirectPing passes a request to ping a third gateway, if the request names its real sender and a stored gateway.
func (f *filter) indirectPing(peer trust.GatewayID, b []byte, v *filtered) error {
	var p indirectPing
	if err := decode(b, p.fields()); err != nil {
		return err
	}
	if !f.isSource(peer, &p.ping) {
		f.count.add(dropSource)
		return nil
	}
	if !f.isNode(p.node, p.target, p.port) {
		f.count.add(dropNode)
		return nil
	}
	v.indirects++
	v.pass(typeIndirectPing, p.fields())
	return nil
}

func (f *filter) ack(typ byte, b []byte, v *filtered) error {
	var a ack
	if err := decode(b, a.fields()); err != nil {
		return err
	}
	v.pass(typ, a.fields())
	return nil
}

// suspectOrDead passes a report of a failure, if both the reporter and the subject are stored gateways.
func (f *filter) suspectOrDead(typ byte, b []byte, v *filtered) error {
	var a suspectOrDead
	if err := decode(b, a.fields()); err != nil {
		return err
	}
	if a.incarnation > f.incarnationLimit(a.node) {
		f.count.add(dropIncarnation)
		return nil
	}
	if !f.knows(a.node) || !f.knows(a.from) {
		f.count.add(dropNode)
		return nil
	}
	v.pass(typ, a.fields())
	return nil
}

func (f *filter) alive(b []byte, v *filtered) error {
	var m member
	if err := decode(b, m.aliveFields()); err != nil {
		return err
	}
	if f.accepts(&m) {
		v.pass(typeAlive, m.aliveFields())
	}
	return nil
}

func (f *filter) user(b []byte, v *filtered) error {
	if len(b) == 0 || len(b) > MaxBroadcast {
		f.count.add(dropUser)
		return nil
	}
	v.users = append(v.users, b)
	return nil
}

// accepts validates a claim about a member, and counts the reason for refusing it.
func (f *filter) accepts(m *member) bool {
	switch {
	case m.incarnation > f.incarnationLimit(m.name):
		f.count.add(dropIncarnation)
	case !bytes.Equal(m.vsn, versions):
		f.count.add(dropVersion)
	case !f.isNode(m.name, m.addr, m.port):
		f.count.add(dropNode)
	default:
		return true
	}
	return false
}

func (f *filter) incarnationLimit(name string) uint32 {
	if name == f.name {
		return maxRefuted
	}
	return maxIncarnation
}

// isSource reports whether a ping names the peer that sent it as its source.
func (f *filter) isSource(peer trust.GatewayID, p *ping) bool {
	return p.sourceNode == peer.String() && f.isNode(p.sourceNode, p.sourceAddr, p.sourcePort)
}

// isNode reports whether a name belongs to a stored gateway with this overlay address, and the port is ours.
func (f *filter) isNode(name string, addr []byte, port uint16) bool {
	if port != Port {
		return false
	}
	want, ok := f.lookup(name)
	got, isAddr := netip.AddrFromSlice(addr)
	return ok && isAddr && got == want
}

func (f *filter) knows(name string) bool {
	_, ok := f.lookup(name)
	return ok
}

// lookup returns the overlay address of the stored gateway that memberlist knows by name, which is its ID in hex.
func (f *filter) lookup(name string) (netip.Addr, bool) {
	id, err := trust.ParseGatewayID(name)
	if err != nil {
		return netip.Addr{}, false
	}
	return f.addr(id)
}

// packMessages returns one packet with 1 to maxMessages messages. Several messages form a compound message.
func packMessages(messages [][]byte) []byte {
	if len(messages) == 1 {
		return messages[0]
	}
	b := []byte{typeCompound, byte(len(messages))}
	for _, m := range messages {
		b = binary.BigEndian.AppendUint16(b, uint16(len(m)))
	}
	return append(b, bytes.Join(messages, nil)...)
}

// state reads a state exchange, and returns it re-encoded, with only the members that may pass. Any other message is
// an error, including the message of typeError that memberlist sends in place of a state exchange.
//
//	6 ‖ header ‖ member × nodes
func (f *filter) state(r byteReader) ([]byte, error) {
	d := decoder{r: r, left: maxStateBytes}
	if typ := d.byte(); d.err != nil || typ != typePushPull {
		d.fail()
		return nil, d.err
	}
	var h stateHeader
	if err := d.message(h.fields()); err != nil {
		return nil, err
	}
	nodes, body := 0, []byte(nil)
	for range h.nodes {
		var m member
		if err := d.message(m.stateFields()); err != nil {
			return nil, err
		}
		if f.accepts(&m) {
			nodes++
			body = appendFields(body, m.stateFields())
		}
	}
	h.nodes = nodes
	return append(appendFields([]byte{typePushPull}, h.fields()), body...), nil
}
