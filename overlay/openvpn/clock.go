package openvpn

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

// TimeStore persists the newest start time that was used with a key, in Unix seconds, across runs of the program.
// In static key mode, and with tls-auth or tls-crypt, packets carry the start time of their connection. The peer's replay
// protection drops the packets of a new connection unless that time is newer than the times that the peer has seen.
// Both methods are called by one goroutine at a time.
type TimeStore interface {
	// Load returns the stored time, 0 if there is none.
	Load() (uint32, error)
	// Save stores t durably before it returns.
	Save(t uint32) error
}

// TimeFile is a TimeStore in the file of that path, written atomically. The
// directory must exist.
type TimeFile string

// maxTimeFile bounds the size of the file, in bytes. A valid file has at most ten digits and a newline.
const maxTimeFile = 64

// Load reads the file. It returns 0 for a missing file, and an error for damaged content.
func (f TimeFile) Load() (uint32, error) {
	text, err := os.ReadFile(string(f))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("load start time: %w", err)
	}
	if len(text) > maxTimeFile {
		return 0, fmt.Errorf("load start time: %s is too long", string(f))
	}
	t, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32)
	if err != nil {
		return 0, fmt.Errorf("load start time: %s: %w", string(f), err)
	}
	return uint32(t), nil
}

// Save replaces the file and syncs it and its directory.
func (f TimeFile) Save(t uint32) error {
	if err := atomicfile.Write(string(f), fmt.Appendf(nil, "%d\n", t), 0o600); err != nil {
		return fmt.Errorf("save start time: %w", err)
	}
	return nil
}

// startClock gives out strictly increasing start times for connections. See TimeStore.
type startClock struct {
	now   func() time.Time
	store TimeStore

	mu   sync.Mutex
	last uint32 // guarded by mu
}

// newStartClock continues after the time that the last run has stored. store may be nil.
func newStartClock(now func() time.Time, store TimeStore) (*startClock, error) {
	c := &startClock{now: now, store: store}
	if store == nil {
		return c, nil
	}
	last, err := store.Load()
	c.last = last
	return c, err
}

// next returns the time of the wall clock, but at least one second more than the last start time.
// It stores the time before the caller can use it.
func (c *startClock) next() (uint32, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last == math.MaxUint32 {
		return 0, errors.New("no start time is left before the end of the 32 bit clock: use a new key")
	}
	wall := min(max(c.now().Unix(), 0), math.MaxUint32)
	t := max(uint32(wall), c.last+1)
	c.last = t
	if c.store != nil {
		if err := c.store.Save(t); err != nil {
			return t, err
		}
	}
	return t, nil
}
