package stream

import (
	"bytes"
	"testing"
)

// A gateway knows the IDs of all its starts, nobody else's, and lets resets pass.
func TestConnectionIDsOfEveryStartAreKnown(t *testing.T) {
	key := newKey(t)
	first, second, other := newConnIDs(key), newConnIDs(key), newConnIDs(newKey(t))
	for range 100 {
		id, err := first.GenerateConnectionID()
		if err != nil || id.Len() != first.ConnectionIDLen() {
			t.Fatalf("%v of %d bytes, %v", id, id.Len(), err)
		}
		b := append([]byte{0x40}, id.Bytes()...)
		long, short := append(b, make([]byte, longestReset)...), append(b, make([]byte, 20)...)
		if !second.knows(long) || !second.knows(short) {
			t.Error("the next start does not know an ID")
		}
		if other.knows(long) {
			t.Error("another gateway takes the ID for its own")
		}
		if !other.knows(bytes.Repeat([]byte{0x41}, longestReset)) {
			t.Error("a reset does not pass")
		}
	}
}
