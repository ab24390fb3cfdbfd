package wgfast

import (
	"encoding/binary"
	"time"

	"golang.zx2c4.com/wireguard/tai64n"
)

const (
	// unixEpochLabel is the TAI64 label of the Unix epoch.
	unixEpochLabel = 1<<62 + 10
	// timestampStep is the precision of a timestamp in nanoseconds, as in package tai64n. A precise timestamp
	// would leak timing information (paper, section 5.1).
	timestampStep = 1 << 24
)

// timestampOf returns the TAI64N timestamp of t. Package tai64n can only read the system clock.
func timestampOf(t time.Time) (stamp tai64n.Timestamp) {
	binary.BigEndian.PutUint64(stamp[:], unixEpochLabel+uint64(t.Unix()))
	binary.BigEndian.PutUint32(stamp[8:], uint32(t.Nanosecond()/timestampStep*timestampStep))
	return stamp
}
