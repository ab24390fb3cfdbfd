package gossip

import "fmt"

// Datagram returns a packet with one user message of 1 to MaxBroadcast bytes, in the form that Config.Send gets.
// It is for a gateway that is about to stop, and cannot wait for the next gossip round. A receiver forwards the message
// if the message is new to that receiver.
func Datagram(b []byte) ([]byte, error) {
	if len(b) == 0 || len(b) > MaxBroadcast {
		return nil, fmt.Errorf("message of %d bytes: %w", len(b), ErrTooLarge)
	}
	return packMessages([][]byte{append([]byte{typeUser}, b...)}), nil
}
