// Package smoketest tests a cluster from one of its nodes: DNS and the API through their
// Service addresses, and full-size packets between pod ranges. It runs on the node as
// "kubeinit agent prove", reads one Request and writes one Answer.
//
// It changes nothing. Packets are sent from the first address of the node's pod range,
// which belongs to the pod bridge, and are captured before the kernel routes them. So it
// also works on nodes that have no pods and no bridge yet.
package smoketest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/strictjson"
)

// Request says what is to be tried. What is nil is not.
type Request struct {
	Version int   `json:"version"` // Version
	DNS     *DNS  `json:"dns,omitempty"`
	API     *API  `json:"api,omitempty"`
	Echo    *Echo `json:"echo,omitempty"`
}

// Version is that of the forms of Request and Answer.
const Version = 1

// DNS is a question that is asked over UDP and over TCP.
type DNS struct {
	Server netip.AddrPort `json:"server"`
	Name   string         `json:"name"` // with a dot at its end
	Want   netip.Addr     `json:"want"` // the only answer
}

// API is where an API server must show a certificate of the cluster's authority
// for this very address, and be ready.
type API struct {
	Address netip.AddrPort `json:"address"`
	CA      string         `json:"ca"` // file
}

// Echo is an exchange of packets with other nodes, which try the same at the same
// time.
type Echo struct {
	Own   netip.Addr `json:"own"` // first address of the node's pods
	Peers []Peer     `json:"peers"`
	// Size is the length of the packets with their IP header, in bytes.
	Size int `json:"size"`
	// Key is the secret of all who take part in it.
	Key []byte `json:"key"`
	// Wait is how long it may take, in nanoseconds.
	Wait time.Duration `json:"waitNanos"`
}

// Peer is another node.
type Peer struct {
	Name string     `json:"name"`
	Addr netip.Addr `json:"addr"` // first address of its pods
}

// Answer is what was found.
type Answer struct {
	Version int     `json:"version"` // Version
	Faults  []Fault `json:"faults"`  // empty if everything works
}

// Fault is something that does not work.
type Fault struct {
	What What   `json:"what"`
	Peer string `json:"peer,omitempty"` // name; of WhatEcho only
	Text string `json:"text"`
}

// What a fault is about.
type What string

// The kinds of faults.
const (
	WhatDNS  What = "dns"
	WhatAPI  What = "api"
	WhatEcho What = "echo"
)

// Bounds of a Request.
const (
	maxRequest = 1 << 20
	maxPeers   = 1000
	maxWait    = 30 * time.Second
	minKey     = 16
)

// Serve reads a Request from in to its end, tries all of it side by side and
// writes the Answer to out. The error is about the two, or about ctx.
func Serve(ctx context.Context, in io.Reader, out io.Writer) error {
	text, err := io.ReadAll(io.LimitReader(in, maxRequest+1))
	if err != nil {
		return fmt.Errorf("read request: %w", err)
	}
	r, err := parseRequest(text)
	if err != nil {
		return fmt.Errorf("read request: %w", err)
	}
	a := Answer{Version: Version, Faults: r.try(ctx)}
	if err := ctx.Err(); err != nil {
		return err
	}
	return json.NewEncoder(out).Encode(a)
}

// try tries everything.
func (r Request) try(ctx context.Context) []Fault {
	var (
		wg             sync.WaitGroup
		dns, api, echo []Fault
	)
	if r.DNS != nil {
		wg.Go(func() { dns = r.DNS.try(ctx) })
	}
	if r.API != nil {
		wg.Go(func() { api = r.API.try(ctx) })
	}
	if r.Echo != nil {
		wg.Go(func() { echo = r.Echo.try(ctx) })
	}
	wg.Wait()
	return append(append(append([]Fault{}, dns...), api...), echo...)
}

// JSON is the form that Serve reads.
func (r Request) JSON() []byte {
	r.Version = Version
	b, _ := json.Marshal(r) // all of it can be written
	return b
}

func parseRequest(text []byte) (Request, error) {
	var r Request
	if err := strictjson.Decode(text, maxRequest, &r); err != nil {
		return Request{}, err
	}
	if r.Version != Version {
		return Request{}, fmt.Errorf("version %d: want %d", r.Version, Version)
	}
	if d := r.DNS; d != nil && (!d.Server.IsValid() || !d.Want.IsValid()) {
		return Request{}, errors.New("DNS without its server or answer")
	}
	if a := r.API; a != nil && !a.Address.IsValid() {
		return Request{}, errors.New("API without an address")
	}
	if r.Echo != nil {
		return r, r.Echo.check()
	}
	return r, nil
}

func (e *Echo) check() error {
	if len(e.Peers) > maxPeers || len(e.Key) < minKey || e.Size < smallEcho || e.Size > 65535 || e.Wait <= 0 || e.Wait > maxWait {
		return fmt.Errorf("echo with %d peers, a key of %d bytes, %d bytes and %v is out of bounds", len(e.Peers), len(e.Key), e.Size, e.Wait)
	}
	if !e.Own.IsValid() || e.Own.Is4In6() {
		return fmt.Errorf("echo from %s: want an address", e.Own)
	}
	seen := map[netip.Addr]bool{e.Own: true}
	for _, p := range e.Peers {
		if !p.Addr.IsValid() || p.Addr.Is4() != e.Own.Is4() || p.Addr.Is4In6() || seen[p.Addr] {
			return fmt.Errorf("echo to %s %s: want an address of the same family as %s, once", p.Name, p.Addr, e.Own)
		}
		seen[p.Addr] = true
	}
	return nil
}

// ParseAnswer reads what Serve wrote.
func ParseAnswer(text []byte) (Answer, error) {
	var a Answer
	if err := strictjson.Decode(text, maxRequest, &a); err != nil {
		return Answer{}, fmt.Errorf("read answer: %w", err)
	}
	if a.Version != Version {
		return Answer{}, fmt.Errorf("read answer: version %d: want %d", a.Version, Version)
	}
	return a, nil
}
