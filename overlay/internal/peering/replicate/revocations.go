package replicate

import (
	"bytes"
	"crypto/sha256"
	"crypto/subtle"
	"math/rand/v2"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Revocations are compared in buckets, by the first byte of their SHA-256. A bucket's checksum is the XOR of the
// next bucketSum bytes of those hashes.
const (
	buckets   = 256
	bucketSum = 8
	// compareAbove is the number of revocations that are about as long as the checksums of both sides.
	compareAbove = 12
)

func sameRevocations(mine, theirs []byte) bool {
	return len(theirs) == len(mine) && bytes.Equal(mine[sha256.Size:], theirs[sha256.Size:])
}

func bucketsOf(raws [][]byte) (content [buckets][][]byte, sums []byte) {
	sums = make([]byte, buckets*bucketSum)
	for _, raw := range raws {
		h := sha256.Sum256(raw)
		sum := sums[int(h[0])*bucketSum:][:bucketSum]
		subtle.XORBytes(sum, sum, h[1:])
		content[h[0]] = append(content[h[0]], raw)
	}
	return content, sums
}

// compareRevocations exchanges checksums, if that saves sending revocations that the peer has.
func (x *exchange) compareRevocations(mine, theirs []byte) (err error) {
	x.sameRevocations = sameRevocations(mine, theirs)
	if r, ok := x.registry.Get(x.peer); x.sameRevocations || !ok || r.Capabilities&record.Tombstones == 0 {
		return nil
	}
	all := x.registry.Revocations()
	if len(all) <= compareAbove {
		return nil
	}
	_, sums := bucketsOf(all)
	if err := x.send(kindBuckets, sums); err != nil {
		return err
	}
	if x.buckets, err = x.receive(kindBuckets); err == nil && len(x.buckets) != len(sums) {
		return errOrder
	}
	return err
}

// sendRevocations sends the CA epochs and the revocations that the peer may lack: as many buckets as fit one message.
func (x *exchange) sendRevocations() error {
	b := bytes.Join(x.of.cfg.Self.Root.Epochs(), nil)
	if x.sameRevocations {
		return x.send(kindRevocations, b)
	}
	content, sums := bucketsOf(x.registry.Revocations())
	for _, n := range rand.Perm(buckets) {
		if at := n * bucketSum; x.buckets != nil && bytes.Equal(x.buckets[at:][:bucketSum], sums[at:][:bucketSum]) {
			continue
		}
		for _, raw := range content[n] {
			if len(b)+len(raw) < maxMessage {
				b = append(b, raw...)
			}
		}
	}
	return x.send(kindRevocations, b)
}

// receiveRevocations merges the peer's revocations. It first answers the peer's checksums, if those come.
func (x *exchange) receiveRevocations() error {
	b, err := wire.ReadFrame(x.in, maxMessage)
	if err == nil && x.buckets == nil && len(b) == 1+buckets*bucketSum && b[0] == kindBuckets {
		x.buckets = b[1:]
		_, sums := bucketsOf(x.registry.Revocations())
		if err := x.send(kindBuckets, sums); err != nil {
			return err
		}
		return x.receiveRevocations()
	}
	if err != nil {
		return err
	}
	if len(b) == 0 || b[0] != kindRevocations {
		return errOrder
	}
	raws, err := wire.SplitObjects(b[1:])
	if err != nil {
		return err
	}
	fresh, err := x.registry.StoreRevocations(raws)
	x.registry.EnforceRevocations(fresh)
	if len(fresh) > 0 && len(b) > maxMessage/2 { // the peer may have more than fit
		x.of.Trigger()
	}
	return err
}
