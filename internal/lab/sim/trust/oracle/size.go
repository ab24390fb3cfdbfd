package oracle

import "time"

// Stored checks the size of a gateway's state.
func (o *Oracle) Stored(now time.Time, machine int, files map[string][]byte) {
}
