package overlay

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// Where no UDP leaves a site, its gateway reaches those that relay over TLS, if they take
// it. The port keeps the connections, the prover decides when they are needed; here is who
// offers them, and how a gateway makes itself known over them.

const (
	// tlsPort is where a newcomer looks for TLS: a ticket names UDP ports alone.
	tlsPort = 443
	// overTLSAfter is how long UDP has before TLS is tried.
	overTLSAfter = time.Second
	// relisten is the pause after a port could not be opened, as one that is in use.
	relisten = 30 * time.Second
)

// overTLS takes connections of others, and makes those that this gateway needs.
type overTLS struct {
	*board
	listen   uint16      // 0: takes none
	relays   func() bool // this gateway
	port     *link.Port
	registry *registry
	roster   *roster
	where    *whereabouts
	cutOff   func() bool // no gateway that relays answers by UDP
	changed  func()      // others are to know whether connections are taken
	meet     func(context.Context, []via.Way)

	open atomic.Bool // connections are taken
}

// announced is the port where connections are taken now; 0: none are.
func (o *overTLS) announced() uint16 {
	if o.open.Load() {
		return o.listen
	}
	return 0
}

// serve takes connections until ctx ends, if it is told to.
func (o *overTLS) serve(ctx context.Context) error {
	switch {
	case o.listen == 0:
		return nil
	case !o.port.HasLines():
		o.warn("tls", "relayTLS has no effect: this program has a network of its own")
		return nil
	case !o.relays():
		o.warn("tls", "relayTLS has no effect: this gateway may not relay; cure: relay: auto, and a ticket made with --relay")
		return nil
	}
	for {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", ":"+strconv.Itoa(int(o.listen)))
		if err == nil {
			o.warn("tls", "")
			o.open.Store(true)
			o.changed()
			err = o.port.ServeLines(ctx, l)
			o.open.Store(false)
		}
		if ctx.Err() != nil {
			return nil
		}
		o.warn("tls", fmt.Sprintf("sites that no UDP leaves cannot come in over TLS: %v; cure: stop what has TCP port %d, or set relayTLS to another one", err, o.listen))
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(relisten):
		}
	}
}

// introduce makes this gateway known over TLS while no relay answers by UDP.
func (o *overTLS) introduce(ctx context.Context) error {
	for wait := overTLSAfter; ; wait = min(2*wait, lastIntroducePause) {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}
		if !o.cutOff() {
			wait = overTLSAfter
			continue
		}
		o.meet(ctx, o.missing())
	}
}

// missing returns the ways to relays that do not answer, and to those that a person or a
// ticket named if nobody does.
func (o *overTLS) missing() []via.Way {
	var out []via.Way
	nobody := true
	for _, r := range o.registry.book.All() {
		if o.roster.answers(r.ID) {
			nobody = false
		} else if o.roster.knows(r.ID) {
			out = append(out, o.where.lines(r)...)
		}
	}
	if nobody {
		seeds := slices.DeleteFunc(o.where.seeds(), o.where.isOwn)
		out = append(out, linesTo(o.port.Line, o.where.waysTo(seeds), tlsPort)...)
	}
	slices.SortFunc(out, via.Way.Compare)
	return slices.Compact(out)
}
