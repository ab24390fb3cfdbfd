package router

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// NATUsage summarises the conntrack entries of connections that came out of a tunnel and got another source address.
type NATUsage struct {
	// ExitUsers has one source of each route or attached prefix that has connections through this exit.
	ExitUsers []netip.Addr
	// SNAT has the masqueraded prefixes that such connections go to, ascending.
	SNAT []netip.Prefix
}

const (
	// usagePause is the minimum pause between two readings of the conntrack table.
	usagePause = 5 * time.Second
	// usageShare bounds the CPU time for a large table: the pause is this many times the duration of the last reading.
	usageShare = 200
	// maxUsagePause bounds the age of the result on a busy host, where a reading mostly waits for the CPU.
	maxUsagePause = time.Minute
)

// watchNATUsage keeps the result of NATUsage and the finding CheckExitSource current, until ctx ends.
func (h *kernel) watchNATUsage(ctx context.Context) {
	sources := exitSourceWatch{routeTo: hostnet.RouteTo}
	for pause := usagePause; loop.Sleep(ctx, pause); {
		began := time.Now()
		if want := h.applied.Load(); want != nil {
			facts := h.Facts()
			sources.begin(facts)
			h.natUsage.Store(new(h.readNATUsage(want, sources.add)))
			h.cfg.Report.Set(CheckExitSource, sources.end(facts)...)
		}
		pause = min(max(usagePause, usageShare*time.Since(began)), maxUsagePause)
	}
}

// readNATUsage reads the conntrack table, and gives each connection through the exit to throughExit.
func (h *kernel) readNATUsage(want *State, throughExit func(hostnet.Connection)) NATUsage {
	isExit := want.Site.Self.Exit != 0
	masqueraded := want.Site.Masqueraded()
	if !isExit && len(masqueraded) == 0 {
		return NATUsage{}
	}
	var tunneled lpm.Table[bool]
	for _, p := range slices.Concat(want.Routes, want.attachedSources()) {
		tunneled.Insert(p, true)
	}
	facts := h.Facts()
	granted := h.grantedOnHost(*want)
	users := make(map[netip.Prefix]netip.Addr)
	inUse := make(map[netip.Prefix]bool)
	_, err := hostnet.Conntrack{}.Revise(everywhere, func(c hostnet.Connection) hostnet.Revision {
		route, routed, _ := tunneled.LookupPrefix(cidr.Host(c.From))
		if !routed || c.NATFrom == c.From || facts.HasLongerRoute(c.From, route) {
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
	return NATUsage{ExitUsers: slices.Collect(maps.Values(users)), SNAT: slices.SortedFunc(maps.Keys(inUse), netip.Prefix.Compare)}
}

func (h *kernel) NATUsage() NATUsage {
	if usage := h.natUsage.Load(); usage != nil {
		return *usage
	}
	return NATUsage{}
}
