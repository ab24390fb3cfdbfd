package names

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
)

const (
	// maxCached answers of at most maxCachedSize bytes each are kept.
	maxCached     = 8192
	maxCachedSize = 2048
	// maxTTL is the longest time, in seconds, for which an answer of another server is kept.
	maxTTL = 3600
)

// cache keeps the answers of other servers for their TTL. Equal questions share one query while it is pending, which
// also ends a forwarding loop. The zero value is empty.
type cache struct {
	mu      sync.Mutex // guards entries
	entries map[cacheKey]*cacheEntry
}

type cacheKey struct {
	question
	from string // the concatenated IDs of the gateways that may answer; empty for the upstream servers of this gateway
	zone string // the zone of the name's authority; empty for the upstream servers of this gateway
}

// cacheEntry is an answer or a pending query. The fields are set before done is closed.
type cacheEntry struct {
	done      chan struct{}
	packed    []byte // nil if the query was cancelled
	findings  []finding.Finding
	received  time.Time
	expiresAt time.Time
}

// get returns the answer for a key. The first caller for a key runs fetch, and concurrent callers wait for that result.
// The caller may change the records.
func (c *cache) get(ctx context.Context, key cacheKey, fetch func() answer) answer {
	for {
		e, created := c.entry(key)
		if created {
			a := fetch()
			c.complete(key, e, a, errors.Is(ctx.Err(), context.Canceled))
			return a
		}
		select {
		case <-e.done:
		case <-ctx.Done():
			return serverFailure
		}
		if e.packed != nil {
			return e.answer()
		}
		// The caller that sent the query was cancelled, so this caller tries again.
	}
}

// entry returns the pending or current entry of a key, or creates a pending entry.
func (c *cache) entry(key cacheKey) (e *cacheEntry, created bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e = c.entries[key]; e != nil && !e.expired() {
		return e, false
	}
	if c.entries == nil {
		c.entries = make(map[cacheKey]*cacheEntry)
	}
	for other := range c.entries { // A full cache evicts a random entry.
		if len(c.entries) < maxCached {
			break
		}
		delete(c.entries, other)
	}
	e = &cacheEntry{done: make(chan struct{})}
	c.entries[key] = e
	return e, true
}

// complete stores the answer in a pending entry, and wakes the callers that wait for it. Those callers get the answer
// even if it is a failure. The entry stays in the cache only if the answer has a lifetime and is small enough.
func (c *cache) complete(key cacheKey, e *cacheEntry, a answer, cancelled bool) {
	if !cancelled {
		e.packed = a.pack(0) // The message ID does not matter.
		e.findings = a.findings
	}
	e.received = time.Now()
	e.expiresAt = e.received.Add(time.Duration(a.lifetime()) * time.Second)
	c.mu.Lock()
	defer c.mu.Unlock()
	close(e.done)
	if c.entries[key] == e && (cancelled || e.expired() || len(e.packed) > maxCachedSize) {
		delete(c.entries, key)
	}
}

func (c *cache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries = nil
}

// expired reports whether the lifetime of the answer has ended. A pending entry has not expired.
func (e *cacheEntry) expired() bool {
	select {
	case <-e.done:
		return !time.Now().Before(e.expiresAt)
	default:
		return false
	}
}

// answer returns a copy of the answer, with the TTLs that remain.
func (e *cacheEntry) answer() answer {
	a, err := unpackAnswer(e.packed)
	if err != nil {
		return serverFailure
	}
	a.findings = e.findings
	age := uint32(time.Since(e.received) / time.Second)
	for _, rr := range a.all() {
		rr.Header().Ttl -= min(age, rr.Header().Ttl)
	}
	return a
}

// lifetime returns for how many seconds an answer may be cached. A negative answer needs an SOA record (RFC 2308, section 5).
func (a answer) lifetime() uint32 {
	negativeWithoutSOA := len(a.records) == 0 && !a.hasSOA()
	if !isFinal(a.rcode) || negativeWithoutSOA {
		return 0
	}
	seconds := uint32(maxTTL)
	for _, rr := range a.all() {
		seconds = min(seconds, rr.Header().Ttl)
	}
	for _, rr := range a.authority {
		if soa, ok := rr.(*dns.SOA); ok {
			seconds = min(seconds, soa.Minttl)
		}
	}
	return seconds
}
