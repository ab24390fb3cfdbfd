package gossip

import "fmt"

// Datagram is a packet with one message of 1 to MaxBroadcast bytes, as Config.Send gets them, for a
// gateway that is about to stop and cannot wait for the next gossip round. Receivers pass on what is
// new to them.
func Datagram(b []byte) ([]byte, error) {
	if len(b) == 0 || len(b) > MaxBroadcast {
		return nil, fmt.Errorf("message of %d bytes: %w", len(b), ErrTooLarge)
	}
	return join([][]byte{append([]byte{typeUser}, b...)}), nil
}
