package overlay

import (
	"context"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/hostnet"
)

// A host with two uplinks sends everything through the one that it prefers, also when
// all is lost behind that one while its link stays up. So a gateway that does not
// answer there is tried through the others, by a way for the mesh's own packets to its
// address. Nothing else of the host moves.

const (
	// detourInterval is the mean time between two looks at who answers.
	detourInterval = 2 * time.Second
	// A gateway that fell silent is asked detourAsks times more before another uplink is taken,
	// which may cost money: with the half second that it took, a hiccup of a second moves nothing.
	detourAsks     = 3
	detourAskPause = 250 * time.Millisecond
	// detourTry is how long a way has to prove itself: until the route is there, and
	// three probes, a second apart. After each round over all ways it is twice as
	// long, at most detourRest.
	detourTry  = 4 * time.Second
	detourRest = 10 * time.Minute
	// detourLife is how long a detour that works stays until the way that the host
	// prefers is tried again; twice as long each time, at most detourLong. A try that
	// fails costs a second of silence.
	detourLife = 10 * time.Minute
	detourLong = 24 * time.Hour
	// detourReturn is how long that try lasts: the path is asked at once.
	detourReturn = time.Second
)

// detours are the ways around uplinks behind which gateways do not answer. For one
// goroutine.
type detours struct {
	*board
	host     *kernelHost
	registry *registry
	roster   *roster
	prober   detourProber
	where    *whereabouts

	ways   map[netip.Addr]*detour
	blames blames
	wary   map[GatewayID]bool // those with several ways, and whether they answered at the last look

	applied map[netip.Addr]hostnet.Way
}

type detourProber interface {
	Retry(GatewayID)      // asks it at every address
	Doubt(GatewayID)      // asks it at once, and believes only an answer
	Wary(GatewayID, bool) // notices its silence at once while it is sent packets
}

// detour is the way to one address.
type detour struct {
	next  int          // of the uplinks, to be tried
	tries int          // since one worked
	via   *hostnet.Way // nil: the host's own choice
	until time.Time    // end of the try, or of the detour
	life  time.Duration
	works bool
}

// place is an address where gateways are, or may be: several are behind one router that
// translates addresses.
type place struct {
	gateways []GatewayID
	alive    bool // one of them answers there
}

// places are where the known gateways were proven last, and of those that never were,
// all addresses that they name.
func (d *detours) places(answers map[GatewayID]bool) map[netip.Addr]*place {
	out := make(map[netip.Addr]*place)
	add := func(a netip.Addr, id GatewayID, alive bool) {
		if out[a] == nil {
			out[a] = new(place)
		}
		if p := out[a]; !slices.Contains(p.gateways, id) {
			p.gateways, p.alive = append(p.gateways, id), p.alive || alive
		}
	}
	for id, alive := range answers {
		if a := d.roster.lastAddr(id); a.IsValid() {
			add(a, id, alive)
		} else if r, ok := d.registry.book.Get(id); ok && !alive {
			for _, e := range r.Endpoints {
				add(e.Addr().Unmap(), id, false)
			}
		}
	}
	return out
}

func newDetours(h *kernelHost, w *whereabouts, prober detourProber) *detours {
	return &detours{board: w.board, host: h, registry: w.registry, roster: w.roster, where: w, prober: prober, ways: make(map[netip.Addr]*detour), blames: make(blames)}
}

func (d *detours) run(ctx context.Context, silenced <-chan struct{}) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(d.pause()):
		case <-silenced:
		}
		d.makeSure(ctx)
		d.look(time.Now())
	}
}

// pause is the time until the next look. A host without another way is in no hurry.
func (d *detours) pause() time.Duration {
	pause := detourInterval/2 + rand.N(detourInterval)
	if len(d.wary) == 0 {
		return d.registry.paced(pause)
	}
	return pause
}

// makeSure asks those again that have fallen silent since the last look and have another way.
func (d *detours) makeSure(ctx context.Context) {
	for range detourAsks {
		silent := false
		for id, answered := range d.wary {
			if answered && !d.roster.answers(id) {
				silent = true
				d.prober.Retry(id)
			}
		}
		if !silent {
			return
		}
		select {
		case <-ctx.Done():
		case <-time.After(detourAskPause):
		}
	}
}

// look plans the way to every gateway.
func (d *detours) look(now time.Time) {
	h := d.host
	answers := d.roster.answering()
	d.blames.look(d, answers, now)
	if d.host.keep {
		return
	}
	facts := h.seen()
	known, wary := make(map[netip.Addr]bool), make(map[GatewayID]bool)
	for addr, at := range d.places(answers) {
		if ups := facts.WaysTo(single(addr)); len(ups) > 1 && !facts.Alone(addr) {
			known[addr] = true
			d.plan(addr, at, ups, now)
			for _, id := range at.gateways {
				wary[id] = answers[id]
				d.prober.Wary(id, true)
			}
		}
	}
	for id := range d.wary {
		if _, still := wary[id]; !still {
			d.prober.Wary(id, false)
		}
	}
	d.wary = wary
	maps.DeleteFunc(d.ways, func(a netip.Addr, _ *detour) bool { return !known[a] })
	d.apply(h)
}

// plan decides about the way to one address.
func (d *detours) plan(addr netip.Addr, at *place, ups []hostnet.Way, now time.Time) {
	w := d.ways[addr]
	if w != nil && w.via != nil {
		n := slices.Index(ups, *w.via)
		switch {
		case n < 0 && at.alive: // without that uplink
			delete(d.ways, addr)
			return
		case n < 0, w.works && !at.alive: // the next one, at once
			w.next, w.tries, w.until = max(n, 0)+1, 0, now
		}
	}
	switch {
	case at.alive && w == nil:
	case at.alive && w.via == nil:
		delete(d.ways, addr)
	case at.alive && !w.works:
		w.works, w.life = true, min(max(detourLife, 2*w.life), detourLong)
		w.until = now.Add(w.life)
		d.log.Warn("gateway answers through another uplink only", "peer", d.names(at), "endpoint", addr, "through", w.via.String(), "not through", ups[0].String())
	case at.alive && now.Before(w.until):
	case at.alive:
		d.goBack(at, w, now)
	case w != nil && now.Before(w.until):
		d.retry(at)
	default:
		if w == nil {
			w = &detour{next: 1}
			d.ways[addr] = w
		}
		n := w.next % len(ups)
		w.works, w.via = false, nil
		if n > 0 {
			w.via = &ups[n]
		}
		w.next, w.tries = n+1, w.tries+1
		w.until = now.Add(min(detourTry<<min(w.tries/len(ups), 8), detourRest))
		d.retry(at)
	}
}

func (d *detours) retry(at *place) {
	for _, id := range at.gateways {
		d.prober.Retry(id)
	}
}

// goBack tries the way that the host prefers, and takes the detour again at once if
// nobody answers there.
func (d *detours) goBack(at *place, w *detour, now time.Time) {
	h := d.host
	via := w.via
	w.via = nil
	d.apply(h)
	for _, id := range at.gateways {
		d.prober.Doubt(id)
	}
	<-time.After(detourReturn)
	if slices.ContainsFunc(at.gateways, d.roster.answers) {
		return
	}
	w.via, w.works, w.until = via, false, now.Add(detourTry)
	d.retry(at)
}

// single is the prefix of one address.
func single(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// apply makes the ways.
func (d *detours) apply(h *kernelHost) {
	want := make(map[netip.Addr]hostnet.Way)
	for addr, w := range d.ways {
		if w.via != nil {
			want[addr] = *w.via
		}
	}
	if !maps.Equal(d.applied, want) {
		d.applied = want
		h.net.Detour(want)
		d.where.steer(context.Background()) // the host's Close ends it
	}
}

func (d *detours) names(at *place) string {
	var names []string
	for _, id := range at.gateways {
		names = append(names, d.registry.nameOf(id))
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}
