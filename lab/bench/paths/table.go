package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// place is where a gateway may stand, and what that comes to in the words of RFC 4787.
type place struct {
	name               string
	site               meshlab.Site
	mapping, filtering natbox.Dependence
}

const (
	independent = natbox.EndpointIndependent
	byAddress   = natbox.AddressDependent
	byPort      = natbox.AddressAndPortDependent
)

func places() []place {
	all := []place{{"public", meshlab.Site{}, independent, independent}}
	short := map[natbox.Dependence]string{independent: "EI", byAddress: "AD", byPort: "APD"}
	for m := independent; m <= byPort; m++ {
		for f := independent; f <= byPort; f++ {
			all = append(all, place{short[m] + " / " + short[f], meshlab.Site{NATs: meshlab.Kinds(natbox.Options{Mapping: m, Filtering: f})}, m, f})
		}
	}
	return append(all,
		place{"EI / APD, other ports, hairpin", meshlab.Site{NATs: meshlab.Kinds(natbox.Options{Ports: natbox.ChangePorts, Hairpin: true})}, independent, byPort},
		place{"double NAT", meshlab.Site{NATs: meshlab.Kinds(natbox.Options{}, natbox.Options{})}, independent, byPort},
		place{"NAT64", meshlab.Site{NAT64: true}, independent, byPort},
		place{name: "UDP blocked", site: meshlab.Site{NATs: meshlab.Home, NoUDP: true}},
		place{name: "IPv6 only", site: meshlab.Site{Stack: netlab.IPv6}})
}

// punchable reports whether two can have a direct path without guessing ports (RFC 5128, section 3.3).
func punchable(a, b place) bool {
	if a.site.NoUDP || b.site.NoUDP || a.site.Stack != b.site.Stack {
		return false
	}
	return a.site.Stack == netlab.IPv6 ||
		natbox.Punchable(natbox.Options{Mapping: a.mapping, Filtering: a.filtering}, natbox.Options{Mapping: b.mapping, Filtering: b.filtering})
}

// search is how long two may take to find a direct path that there is.
const search = 20 * time.Second

// meet starts the gateways of two places at once, beside a relay that runs. It returns when the
// first packet had made the round between their hosts, and whether both directions end up direct.
func (b bench) meet(ctx context.Context, x, y place) (first time.Duration, direct bool, err error) {
	x.site.Name, y.site.Name = "a", "b"
	sites := []meshlab.Site{{Name: "relay", Stack: netlab.DualStack, Relays: true}, x.site, y.site}
	err = b.world(ctx, sites, func(ctx context.Context, w *meshlab.Internet) error {
		if err := w.Found(ctx); err != nil {
			return err
		}
		pulse, err := w.World().StartPulse(ctx, "a", "b", 20*time.Millisecond)
		if err != nil {
			return err
		}
		err = errors.Join(w.RunAll(ctx), pulse.Await(ctx))
		if first = pulse.Stop().Gap; err != nil {
			return err
		}
		if err := w.World().CheckTCP(ctx, "b", "a", w.World().Host("a").Addr(), 100_000); err != nil {
			return err
		}
		until := time.Now().Add(search)
		return meshlab.Await(ctx, func() error {
			there, err := w.Peer(ctx, "a", "b")
			back, other := w.Peer(ctx, "b", "a")
			if direct = !there.Relayed && !back.Relayed; !direct && punchable(x, y) && time.Now().Before(until) {
				return errors.New("no direct path")
			}
			return errors.Join(err, other)
		})
	})
	return first, direct, err
}

// table lets every pair of places meet. One without any path is an error.
func (b bench) table(ctx context.Context) (string, error) {
	all := places()
	var pairs [][2]int
	cells := make([][]string, len(all))
	for i := range all {
		cells[i] = make([]string, len(all))
		for j := range i + 1 {
			if strings.Contains(all[i].name+all[j].name, *only) {
				pairs = append(pairs, [2]int{i, j})
			}
		}
	}
	if len(pairs) == 0 {
		return "", fmt.Errorf("no place has %q in its name", *only)
	}
	times := make([]time.Duration, len(pairs))
	err := each(ctx, len(pairs), *beside, func(ctx context.Context, n int) error {
		i, j := pairs[n][0], pairs[n][1]
		first, direct, err := b.meet(ctx, all[i], all[j])
		switch {
		case err != nil:
			return fmt.Errorf("%s and %s: %w", all[i].name, all[j].name, err)
		case direct:
			cells[i][j] = "●"
		case punchable(all[i], all[j]):
			cells[i][j] = "✗"
		default:
			cells[i][j] = "○"
		}
		times[n] = first
		fmt.Fprintf(b.out, "%s %.2f s  %s and %s\n", cells[i][j], first.Seconds(), all[i].name, all[j].name)
		return nil
	})
	if err != nil {
		return "", err
	}
	var head, rows strings.Builder
	for i, p := range all {
		fmt.Fprintf(&head, " %d |", i+1)
		fmt.Fprintf(&rows, "| %d %s | %s |\n", i+1, p.name, strings.Join(cells[i], " | "))
	}
	count := func(mark string) int { return strings.Count(rows.String(), mark) }
	return fmt.Sprintf("| |%s\n|---|%s\n%s\nAll %d pairs have a path: %d direct (●), %d relayed because there is no direct one (○), %d although there is (✗).\n"+
		"Time to the first packet: p50 %.2f s, p99 %.2f s, longest %.2f s.\n",
		&head, strings.Repeat(":-:|", len(all)), &rows, len(pairs), count("●"), count("○"), count("✗"),
		seconds(times, 50), seconds(times, 99), seconds(times, 100)), nil
}
