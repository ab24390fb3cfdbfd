package replicate

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// The kinds of anti-entropy messages (docs/dev/protocol.md, section 4).
const (
	kindSummary     = 1 // the result of AntiEntropy.Summary
	kindDigest      = 2 // the versions of the initiator's records
	kindRecords     = 3 // a batch of records; an empty batch is the last
	kindWant        = 4 // the IDs of the records that the responder requests
	kindRevocations = 5 // CA epochs and revocations
	kindBuckets     = 6 // checksums of groups of revocations, which save sending the equal groups
	kindChecksums   = 7 // checksums of groups of digest entries, which save sending the equal groups
	kindDiffering   = 8 // the answer to kindChecksums: the groups that differ
)

const (
	maxMessage = 256 << 10 // bytes in any message but a digest
	// maxBatch limits the bytes of records in one message, unless a single record is longer. A joining gateway can then
	// contact the first peers before the last records arrive.
	maxBatch        = 16 << 10
	maxExchange     = 16 << 20 // bytes that one side reads in an exchange
	exchangeTimeout = 30 * time.Second
	// maxRecordBytes leaves room in an exchange for revocations and the digest. Further records wait for a later exchange.
	maxRecordBytes = maxExchange - maxDigest - 4*maxMessage
)

var errOrder = errors.New("anti-entropy: message out of order")

// exchange is one run of the anti-entropy protocol on a stream. Both sides send their summary, and stop if the summaries
// are equal. Otherwise:
//
//  1. The initiator sends its revocations and its digest.
//  2. The responder sends its revocations, the records that the initiator lacks, and the IDs of the records that it wants.
//  3. The initiator sends the wanted records.
type exchange struct {
	entropy  *AntiEntropy
	registry Registry
	view
	peer trust.GatewayID
	conn net.Conn
	in   io.Reader // conn, limited to maxExchange

	sameRevocations bool   // the summaries show that both sides have the same revocations
	peerChecksums   []byte // the peer's checksums of its revocation buckets; nil if the peer has not sent them
}

func (e *AntiEntropy) newExchange(peer trust.GatewayID, conn net.Conn, v view) *exchange {
	_ = conn.SetDeadline(time.Now().Add(exchangeTimeout)) // On a closed stream, the first read or write fails too.
	return &exchange{entropy: e, registry: e.cfg.Registry, view: v, peer: peer, conn: conn, in: io.LimitReader(conn, maxExchange)}
}

// initiate runs the side that opened the stream. It returns the gateways whose records the peer requested.
func (x *exchange) initiate() (wanted []trust.GatewayID, _ error) {
	mine := x.entropy.summaryOf(x.records)
	if err := x.send(kindSummary, mine); err != nil {
		return nil, err
	}
	theirs, err := x.receive(kindSummary)
	if err != nil || bytes.Equal(mine, theirs) {
		return nil, err
	}
	if err := x.compareRevocations(mine, theirs); err != nil {
		return nil, err
	}
	if err := x.sendRevocations(); err != nil {
		return nil, err
	}
	if err := x.sendDigest(); err != nil {
		return nil, err
	}
	if err := x.receiveRevocations(); err != nil {
		return nil, err
	}
	if err := x.receiveRecords(); err != nil {
		return nil, err
	}
	want, err := x.receive(kindWant)
	if err != nil {
		return nil, err
	}
	if wanted, err = decodeWant(want); err != nil {
		return nil, err
	}
	var records []*record.Record
	for _, id := range wanted {
		if r, ok := x.records.Get(id); ok {
			records = append(records, r)
		}
	}
	return wanted, x.sendRecords(records)
}

// respond runs the side that accepted the stream.
func (x *exchange) respond() error {
	theirs, err := x.receive(kindSummary)
	if err != nil {
		return err
	}
	mine := x.entropy.summaryOf(x.records)
	if err := x.send(kindSummary, mine); err != nil || bytes.Equal(mine, theirs) {
		return err
	}
	x.sameRevocations = sameRevocations(mine, theirs)
	if err := x.receiveRevocations(); err != nil {
		return err
	}
	records, want, err := x.receiveDigest()
	if err != nil {
		return err
	}
	if err := x.sendRevocations(); err != nil {
		return err
	}
	if err := x.sendRecords(records); err != nil {
		return err
	}
	if err := x.send(kindWant, encodeWant(atMost(x, want, maxWant))); err != nil {
		return err
	}
	return x.receiveRecords()
}

func (x *exchange) send(kind byte, body []byte) error {
	return wire.WriteFrame(x.conn, append([]byte{kind}, body...))
}

// receive reads one message, which must be of the given kind.
func (x *exchange) receive(kind byte) ([]byte, error) {
	b, err := wire.ReadFrame(x.in, maxMessage)
	if err != nil {
		return nil, err
	}
	if len(b) == 0 || b[0] != kind {
		return nil, errOrder
	}
	return b[1:], nil
}

// atMost returns up to n elements of a list. It starts at a random element and wraps around, so that repeated
// exchanges cover the whole list.
func atMost[T any](x *exchange, list []T, n int) []T {
	if len(list) == 0 {
		return nil
	}
	if len(list) > n {
		x.entropy.cfg.Report.Count("entropy.limited")
	}
	from := rand.IntN(len(list))
	return slices.Concat(list[from:], list[:from])[:min(n, len(list))]
}

// sendRecords sends records in batches, and then an empty message. It starts at a random record, so that a new gateway
// that syncs with several peers has all records when each peer has sent a part.
func (x *exchange) sendRecords(records []*record.Record) error {
	withinQuota := x.entropy.takeQuota(x.peer, len(records))
	records = atMost(x, records, withinQuota)
	size := 0
	for i, r := range records {
		size += len(r.Raw)
		if size > maxRecordBytes {
			x.entropy.cfg.Report.Count("entropy.limited")
			records = records[:i]
			break
		}
	}
	// If another machine has taken the peer's name, that machine's record tells the peer so.
	if replacement, ok := x.registry.ReplacedBy(x.peer); ok {
		records = append(records, replacement)
	}
	var batch []byte
	for _, r := range records {
		if len(batch) > 0 && len(batch)+len(r.Raw) > maxBatch {
			if err := x.send(kindRecords, batch); err != nil {
				return err
			}
			batch = batch[:0]
		}
		batch = append(batch, r.Raw...)
	}
	if len(batch) > 0 {
		if err := x.send(kindRecords, batch); err != nil {
			return err
		}
	}
	return x.send(kindRecords, nil)
}

// receiveRecords reads messages until an empty message arrives, and offers their records to the registry.
func (x *exchange) receiveRecords() error {
	for {
		b, err := x.receive(kindRecords)
		if err != nil || len(b) == 0 {
			return err
		}
		raws, err := wire.SplitObjects(b)
		if err != nil {
			return err
		}
		for _, raw := range raws {
			_, _ = x.registry.Offer(raw, peers.FromAntiEntropy) // The registry counts an invalid record, and the exchange goes on.
		}
	}
}
