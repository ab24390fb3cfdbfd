package state

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const fileSequence = "sequence"

// docs/dev/protocol.md, section 2, specifies both values.
const (
	sequenceBlock = 1024    // numbers reserved by one fsync
	maxSequence   = 1 << 62 // the first number that is not allowed
)

// ErrSequenceExhausted says that the gateway needs a new certificate before it can sign another record.
var ErrSequenceExhausted = errors.New("sequence numbers of this certificate are used up; it is being renewed")

// Sequence allocates the sequence numbers of this gateway's records. Peers keep the record with the highest number, so no
// run may repeat a number that an earlier run used under the same certificate generation. To spare the disk a write for each
// record, Sequence reserves a block of numbers at a time, and the next run continues after that block.
// A new generation starts at 1, because it supersedes all earlier records. Not safe for concurrent use.
type Sequence struct {
	store      meshtypes.Store
	generation uint64 // the certificate generation that the numbers belong to
	next       uint64 // the number that Take returns next
	reserved   uint64 // all lower numbers are reserved on disk
}

// storedSequence is the content of fileSequence.
type storedSequence struct {
	Generation uint64 `json:"generation"`
	Reserved   uint64 `json:"reserved"`
}

// OpenSequence continues after the numbers that earlier runs reserved.
func OpenSequence(store meshtypes.Store) (*Sequence, error) {
	stored := storedSequence{Reserved: 1}
	if err := LoadJSON(store, fileSequence, &stored); err != nil {
		return nil, err
	}
	if stored.Reserved == 0 || stored.Reserved > maxSequence {
		return nil, fmt.Errorf("%s: %d: %w", fileSequence, stored.Reserved, ErrCorrupt)
	}
	return &Sequence{store: store, generation: stored.Generation, next: stored.Reserved, reserved: stored.Reserved}, nil
}

// OpenSequence opens the sequence in this gateway's store. If the file is damaged, the sequence continues at the current time
// in microseconds, as Take does with a full disk.
func (s *Identity) OpenSequence() (*Sequence, error) {
	sequence, err := OpenSequence(s.Store)
	if err != nil {
		sequence = &Sequence{store: s.Store, generation: s.Certificate().Generation, next: max(1, microseconds())}
	}
	return sequence, s.Tolerate(fileSequence, err)
}

func microseconds() uint64 { return uint64(max(0, time.Now().UnixMicro())) }

// SequenceFile returns the file that makes the next run continue a generation at the number next.
func SequenceFile(generation, next uint64) File {
	b, _ := json.Marshal(storedSequence{generation, next}) // two integers
	return File{fileSequence, b}
}

// Take returns the next number of a generation. It reserves sequenceBlock numbers on disk at a time.
//
// If the disk is too full for the reservation, the number is at least the current time in microseconds. A gateway can then
// still start, and no two runs use the same number. A later run may begin below such a number. Its peers then tell it the
// number, and it calls SkipPast, as after a restore from a backup.
func (s *Sequence) Take(generation uint64) (uint64, error) {
	s.useGeneration(generation)
	if s.next >= maxSequence {
		return 0, ErrSequenceExhausted
	}
	if s.next >= s.reserved {
		upTo := min(s.next+sequenceBlock, maxSequence)
		if err := SaveJSON(s.store, fileSequence, storedSequence{generation, upTo}); err == nil {
			s.reserved = upTo
		} else {
			s.next = max(s.next, microseconds())
		}
	}
	s.next++
	return s.next - 1, nil
}

// SkipPast makes the next number of a generation larger than n, which a clone or a run before a restore has used.
func (s *Sequence) SkipPast(generation, n uint64) {
	s.useGeneration(generation)
	if n >= s.next {
		s.next = n + 1
	}
}

// Exhausted reports whether a generation has no numbers left.
func (s *Sequence) Exhausted(generation uint64) bool {
	return generation == s.generation && s.next >= maxSequence
}

// useGeneration starts again at 1 if generation is not the current generation.
func (s *Sequence) useGeneration(generation uint64) {
	if generation != s.generation {
		s.generation = generation
		s.next = 1
		s.reserved = 1
	}
}
