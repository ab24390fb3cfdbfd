package overlay

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wire"
)

// Kinds of anti-entropy messages and their limits (docs/protocol.md, section 4).
const (
	entropySummary     = 1
	entropyDigest      = 2
	entropyRecords     = 3
	entropyWant        = 4
	entropyRevocations = 5

	entropyMaxMessage  = 256 << 10
	entropyBatch       = 16 << 10 // of records in one message, unless one is longer: who joins can meet the first before the last arrive
	entropyMaxExchange = 16 << 20
	entropyTimeout     = 30 * time.Second
)

var errEntropyOrder = errors.New("anti-entropy: message out of order")

// exchange is one anti-entropy exchange over a stream.
type exchange struct {
	of   *entropy
	peer GatewayID
	conn net.Conn
	in   io.Reader // conn, bounded

	wanted []GatewayID // whose records the peer asked the opener for
}

func (e *entropy) newExchange(peer GatewayID, conn net.Conn) *exchange {
	_ = conn.SetDeadline(time.Now().Add(entropyTimeout))
	return &exchange{of: e, peer: peer, conn: conn, in: io.LimitReader(conn, entropyMaxExchange)}
}

// open is the opener's side.
func (x *exchange) open() error {
	mine := x.summary()
	if err := x.send(entropySummary, mine); err != nil {
		return err
	}
	theirs, err := x.receive(entropySummary)
	if err != nil {
		return err
	}
	if bytes.Equal(mine, theirs) {
		return nil
	}
	if err := x.sendRevocations(); err != nil {
		return err
	}
	if err := x.send(entropyDigest, encodeDigest(x.of.registry.book.Digest())); err != nil {
		return err
	}
	if err := x.receiveRevocations(); err != nil {
		return err
	}
	if err := x.receiveRecords(); err != nil {
		return err
	}
	want, err := x.receive(entropyWant)
	if err != nil {
		return err
	}
	if x.wanted, err = decodeWant(want); err != nil {
		return err
	}
	var records []*record.Record
	for _, id := range x.wanted {
		if r, ok := x.of.registry.book.Get(id); ok {
			records = append(records, r)
		}
	}
	return x.sendRecords(records)
}

// answer is the other side.
func (x *exchange) answer() error {
	theirs, err := x.receive(entropySummary)
	if err != nil {
		return err
	}
	mine := x.summary()
	if err := x.send(entropySummary, mine); err != nil {
		return err
	}
	if bytes.Equal(mine, theirs) {
		return nil
	}
	if err := x.receiveRevocations(); err != nil {
		return err
	}
	b, err := x.receive(entropyDigest)
	if err != nil {
		return err
	}
	digest, err := decodeDigest(b)
	if err != nil {
		return err
	}
	records, want := x.of.registry.book.Newer(digest)
	if err := x.sendRevocations(); err != nil {
		return err
	}
	if err := x.sendRecords(records); err != nil {
		return err
	}
	if err := x.send(entropyWant, encodeWant(want)); err != nil {
		return err
	}
	return x.receiveRecords()
}

// summary is what both sides compare first.
func (x *exchange) summary() []byte {
	records, revocations := x.of.registry.book.Summary(), x.of.registry.revocations.Digest()
	return append(records[:], revocations[:]...)
}

func (x *exchange) send(kind byte, body []byte) error {
	return wire.WriteFrame(x.conn, append([]byte{kind}, body...))
}

// receive reads one message, which must be of the given kind.
func (x *exchange) receive(kind byte) ([]byte, error) {
	b, err := wire.ReadFrame(x.in, entropyMaxMessage)
	if err != nil {
		return nil, err
	}
	if len(b) == 0 || b[0] != kind {
		return nil, errEntropyOrder
	}
	return b[1:], nil
}

// sendRecords sends records in as many messages as they need, and an empty one.
// It begins at any of them, so that a newcomer that asks several gateways has
// all records when each has sent a part.
func (x *exchange) sendRecords(records []*record.Record) error {
	if n := len(records); n > 0 {
		from := rand.IntN(n)
		records = slices.Concat(records[from:], records[:from])
	}
	if n := x.of.allowance(x.peer, len(records)); n < len(records) {
		x.of.count("entropy.limited")
		records = records[:n]
	}
	if s := x.of.registry.replaced.Load(); s != nil && s.of == x.peer {
		records = append(records, s.by)
	}
	var batch []byte
	for _, r := range records {
		if len(batch) > 0 && len(batch)+len(r.Raw) > entropyBatch {
			if err := x.send(entropyRecords, batch); err != nil {
				return err
			}
			batch = batch[:0]
		}
		batch = append(batch, r.Raw...)
	}
	if len(batch) > 0 {
		if err := x.send(entropyRecords, batch); err != nil {
			return err
		}
	}
	return x.send(entropyRecords, nil)
}

// receiveRecords reads messages up to the empty one and offers what they hold.
func (x *exchange) receiveRecords() error {
	for {
		b, err := x.receive(entropyRecords)
		if err != nil {
			return err
		}
		if len(b) == 0 {
			return nil
		}
		raws, err := wire.SplitObjects(b)
		if err != nil {
			return err
		}
		for _, raw := range raws {
			// What is not believed is counted; the rest of the exchange goes on.
			_, _ = x.of.registry.offer(raw, byEntropy)
		}
	}
}

// sendRevocations sends what one message holds: of more, another part each time.
func (x *exchange) sendRevocations() error {
	b, all := bytes.Join(x.of.registry.self.root.Epochs(), nil), x.of.registry.revocations.Raw()
	for _, raw := range draw(all, len(all)) {
		if len(b)+len(raw) < entropyMaxMessage {
			b = append(b, raw...)
		}
	}
	return x.send(entropyRevocations, b)
}

func (x *exchange) receiveRevocations() error {
	b, err := x.receive(entropyRevocations)
	if err != nil {
		return err
	}
	raws, err := wire.SplitObjects(b)
	if err != nil {
		return err
	}
	return x.of.registry.mergeRevocations(raws)
}

// digestEntrySize is gateway ID ‖ generation ‖ sequence ‖ 16 bytes of hash.
const digestEntrySize = 16 + 8 + 8 + 16

func encodeDigest(entries []record.DigestEntry) []byte {
	b := make([]byte, 0, len(entries)*digestEntrySize)
	for _, e := range entries {
		b = append(b, e.ID[:]...)
		b = binary.BigEndian.AppendUint64(b, e.Order.Generation)
		b = binary.BigEndian.AppendUint64(b, e.Order.Sequence)
		b = append(b, e.Hash[:]...)
	}
	return b
}

func decodeDigest(b []byte) ([]record.DigestEntry, error) {
	if len(b)%digestEntrySize != 0 {
		return nil, fmt.Errorf("digest of %d bytes: want a multiple of %d", len(b), digestEntrySize)
	}
	out := make([]record.DigestEntry, 0, len(b)/digestEntrySize)
	for ; len(b) > 0; b = b[digestEntrySize:] {
		var e record.DigestEntry
		copy(e.ID[:], b)
		e.Order.Generation = binary.BigEndian.Uint64(b[16:])
		e.Order.Sequence = binary.BigEndian.Uint64(b[24:])
		copy(e.Hash[:], b[32:])
		out = append(out, e)
	}
	return out, nil
}

func encodeWant(ids []trust.GatewayID) []byte {
	b := make([]byte, 0, len(ids)*16)
	for _, id := range ids {
		b = append(b, id[:]...)
	}
	return b
}

func decodeWant(b []byte) ([]trust.GatewayID, error) {
	if len(b)%16 != 0 {
		return nil, fmt.Errorf("want of %d bytes: want a multiple of 16", len(b))
	}
	out := make([]trust.GatewayID, 0, len(b)/16)
	for ; len(b) > 0; b = b[16:] {
		out = append(out, trust.GatewayID(b[:16]))
	}
	return out, nil
}
