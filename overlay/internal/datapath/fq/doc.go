// Package fq is the queue discipline of the data path: FQ-CoDel (RFC 8290) for each peer, deficit round robin
// between the peers, and rate limits for one peer and for all.
//
// A [Packet] may stand for several segments (GSO). It is queued whole, but dequeued, dropped and marked by the
// segment, so that a slow link gets short bursts and an AQM signal costs one segment.
//
// The package reads no clock: every call gets the time. Nothing is safe for concurrent use.
package fq
