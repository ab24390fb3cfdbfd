package grid

import (
	"fmt"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// Missing returns the cell of a pair without a measurement: Nothing if the pair is unreachable, and otherwise Unknown.
func Missing(unreachable bool) Cell {
	if unreachable {
		return Nothing
	}
	return Unknown
}

// RTT returns the cell of a round-trip time, in milliseconds.
func RTT(d time.Duration) Cell {
	return Cell{Text: textfmt.Milliseconds(d, 1), Value: textfmt.InMilliseconds(d)}
}

// Loss returns the cell of a packet loss between 0 and 1, in percent.
func Loss(fraction float64) Cell {
	if fraction == 0 {
		return Cell{Text: "0"}
	}
	return Cell{Text: fmt.Sprintf("%.1f", 100*fraction), Value: fraction}
}

// MTU returns the cell of a path MTU. A smaller MTU is worse.
func MTU(bytes int) Cell {
	return Cell{Text: strconv.Itoa(bytes), Value: 1 / float64(max(bytes, 1))}
}
