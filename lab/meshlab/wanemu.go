package meshlab

import (
	"context"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/planet"
)

// ImpairAllow is the configuration that lets the founder's organisation impair.
const ImpairAllow = "impair: {allow: [acme]}\n"

// ImpairableSites returns sites whose gateways have ImpairAllow, and further arguments.
func ImpairableSites(names []string, args ...string) (sites []Site) {
	for _, name := range names {
		sites = append(sites, Site{Name: name, Config: ImpairAllow, Args: slices.Clone(args)})
	}
	return sites
}

// SetDistances gives the internet between sites without NATs the links of a planet.
func (w *Internet) SetDistances(table planet.Table) error {
	gateways := make(planet.Table)
	for pair, link := range table {
		gateways[planet.Pair{From: "gw-" + pair.From, To: "gw-" + pair.To}] = link
	}
	return w.world.SetDistances("internet", gateways)
}

// PlanetFile is what Record writes and Replay reads, at the first gateway.
const PlanetFile = "planet.json"

// First is the host of the first gateway.
func (w *Internet) First() *netlab.Host { return w.world.Host(w.Sites[0].Gateways()[0]) }

// Record runs meshd record.
func (w *Internet) Record(ctx context.Context, duration, gap time.Duration, more ...string) (*planet.Planet, error) {
	args := append([]string{"record", "--force", "--for", duration.String(), "--every", gap.String(), PlanetFile}, more...)
	if _, err := w.Meshd(ctx, w.First().Name(), args...); err != nil {
		return nil, err
	}
	text, err := w.First().ReadFile(PlanetFile)
	if err != nil {
		return nil, err
	}
	return planet.Parse(PlanetFile, text)
}

// Replay starts meshd impair replay, and waits until it is in effect.
func (w *Internet) Replay(ctx context.Context, p *planet.Planet) (*netlab.Process, error) {
	if err := w.First().WriteFile(PlanetFile, p.Text(), 0o644); err != nil {
		return nil, err
	}
	replay, err := w.First().Start(ctx, w.meshd, "impair", "replay", PlanetFile)
	if err != nil {
		return nil, err
	}
	return replay, replay.WaitLog(ctx, "links set")
}

// Medians are those of some rounds in which all hosts ping each other.
func (w *Internet) Medians(ctx context.Context, rounds int) (*netlab.Matrix, error) {
	all := make([]*netlab.Matrix, rounds)
	for i := range all {
		var err error
		if all[i], err = w.world.PingAll(ctx, netlab.PingOptions{Timeout: 3 * time.Second}); err != nil {
			return nil, err
		}
	}
	out := all[0]
	for from := range out.Hosts {
		for to := range out.Hosts {
			var rtts []time.Duration
			for _, m := range all {
				rtts = append(rtts, m.RTT[from][to])
			}
			slices.Sort(rtts)
			out.RTT[from][to] = rtts[rounds/2]
		}
	}
	return out, nil
}

// Visit builds a world, connects its sites, lets f work in it, and takes it down as Tidily does.
func Visit(ctx context.Context, meshd string, sites []Site, f func(*Internet) error) (leftovers []string, err error) {
	w, err := StartInternet(ctx, meshd, sites...)
	if err != nil {
		return nil, err
	}
	return w.Tidily(ctx, func() error {
		if err := w.Connect(ctx); err != nil {
			return err
		}
		return f(w)
	})
}
