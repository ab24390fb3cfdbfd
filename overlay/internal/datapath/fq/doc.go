// Package fq is the queue discipline of the data path: FQ-CoDel (RFC 8290) for each peer, deficit round robin
// between the peers, and rate limits for one peer and for all.
//
// A [Packet] may stand for several segments (GSO). It is queued whole, but dequeued, dropped and marked by the
// segment, so that a slow link gets short bursts and an AQM signal costs one segment.
//
// A burst is the segments that one call of Dequeue returns. A pacer is a rate limit that delays the next burst.
// A sparse flow has just become active, and goes before the bulk flows (the "new" and "old" flows of the RFC).
// The fattest flow or queue is the one that occupies the most memory.
//
// The package reads no clock: every call gets the time. Nothing is safe for concurrent use.
package fq
