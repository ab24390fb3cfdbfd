package local

import "testing"

func TestOffloadedPacketIsASmallPartOfTheSendBuffer(t *testing.T) {
	for buffer, want := range map[string]uint32{"": 0, "4096 16384 16384": 1, "4096 16384 262144": 10, "4096 16384 67108864": 0} {
		if got := maxSegments(buffer); got != want {
			t.Errorf("tcp_wmem %q: got %d segments, want %d", buffer, got, want)
		}
	}
}
