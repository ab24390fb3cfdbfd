package router

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// NATUsage summarises the conntrack entries of connections that came out of a tunnel and got another source address.
// It shows which sources use this exit, and which prefixes in SNAT mode have connections.
type NATUsage struct {
	// ExitUsers has one source of each route or attached prefix that has connections through this exit.
	ExitUsers []netip.Addr
	// SNAT has the masqueraded prefixes that such connections go to, ascending.
	SNAT []netip.Prefix
}

const (
	// usagePause is the minimum pause between two readings of the conntrack table.
	usagePause = 5 * time.Second
	// pausePerEntry bounds the CPU time for a large table. The pause does not depend on the duration of a reading, because that
	// would mostly measure the load of the host.
	pausePerEntry = time.Millisecond
	// maxUsagePause bounds the age of the result.
	maxUsagePause = time.Minute
)

// watchNATUsage keeps the result of NATUsage and the finding check.ExitSource current, until ctx ends.
func (h *kernel) watchNATUsage(ctx context.Context) {
	sources := exitSourceWatch{routeTo: hostnet.RouteTo}
	for pause := usagePause; loop.Sleep(ctx, loop.Aligned(pause)); {
		want := h.applied.Load()
		if want == nil {
			continue
		}
		facts := h.Facts()
		sources.begin(facts)
		usage, entries := h.readNATUsage(want, sources.add)
		h.natUsage.Store(&usage)
		h.cfg.Report.Set(check.ExitSource, sources.end(facts)...)
		pause = min(max(usagePause, time.Duration(entries)*pausePerEntry), maxUsagePause)
	}
}

// readNATUsage reads the conntrack table, and returns its summary and its number of entries. It calls throughExit for each
// connection through this exit. The table is not read unless the gateway is an exit or masquerades a LAN.
func (h *kernel) readNATUsage(want *State, throughExit func(hostnet.Connection)) (_ NATUsage, entries int) {
	isExit := want.Site.Self.Exit != 0
	masqueraded := want.Site.Masqueraded()
	if !isExit && len(masqueraded) == 0 {
		return NATUsage{}, 0
	}
	var tunneled lpm.Table[bool]
	for _, p := range slices.Concat(want.Routes, want.attachedSources()) {
		tunneled.Insert(p, true)
	}
	facts := h.Facts()
	granted := h.grantedOnHost(*want)
	users := make(map[netip.Prefix]netip.Addr)
	inUse := make(map[netip.Prefix]bool)
	// The callback keeps every entry, so Revise only reads.
	_, err := hostnet.Conntrack{}.Revise(everywhere, func(c hostnet.Connection) hostnet.Revision {
		entries++
		route, routed, _ := tunneled.LookupPrefix(cidr.Host(c.From))
		translated := c.NATFrom != c.From
		// Only a translated connection out of a tunnel counts. A longer route of the host means that the source is local.
		if !routed || !translated || facts.HasLongerRoute(c.From, route) {
			return hostnet.Keep
		}
		if lan := longestCovering(masqueraded, cidr.Host(h.cfg.Map.ToMesh(c.NATTo))); lan.IsValid() {
			inUse[lan] = true
		}
		if isExit && site.IsInternet(c.NATTo) && !within(granted, c.NATTo) {
			users[route] = c.From
			throughExit(c)
		}
		return hostnet.Keep
	})
	if err != nil {
		h.cfg.Report.Log.Debug("cannot read conntrack entries", "err", err)
	}
	return NATUsage{ExitUsers: slices.Collect(maps.Values(users)), SNAT: slices.SortedFunc(maps.Keys(inUse), netip.Prefix.Compare)}, entries
}

func (h *kernel) NATUsage() NATUsage {
	if usage := h.natUsage.Load(); usage != nil {
		return *usage
	}
	return NATUsage{}
}
