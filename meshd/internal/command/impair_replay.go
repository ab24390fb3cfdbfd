package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/planet"
)

// replayLease is how long gateways keep an impairment after the last request of a replay.
const replayLease = 30 * time.Second

// planetFlags map a recording onto the mesh.
type planetFlags struct {
	name    string
	rename  map[string]string
	control bool
}

func (f *planetFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringToStringVar(&f.rename, "rename", nil, "`OLD=NEW`,…: map site names of the file to sites of the mesh")
	cmd.Flags().BoolVar(&f.control, "control", false, "impair probes and gossip too")
}

// load returns the part of the planet whose sites are in the mesh.
func (f *planetFlags) load(cmd *cobra.Command, p *paths) (*planet.Planet, error) {
	whole, err := readPlanet(cmd, f.name)
	if err != nil {
		return nil, err
	}
	if whole, err = renamed(whole, f.rename); err != nil {
		return nil, err
	}
	sites, err := sitesOf(cmd.Context(), p)
	if err != nil {
		return nil, err
	}
	part, reduced := whole.Only(sites...).BetweenSites()
	played := part.Names()
	if len(played) < 2 {
		return nil, cli.Hint(fmt.Errorf("%s has the sites %s, this mesh has %s", inputName(f.name), abbreviate(whole.Names()), abbreviate(sites)),
			"map at least two sites: --rename OLD=NEW,OLD=NEW")
	}
	without := func(what string, names []string) {
		if names = slices.DeleteFunc(names, func(s string) bool { return slices.Contains(played, s) }); len(names) > 0 {
			fmt.Fprintf(cmd.ErrOrStderr(), "%s: %s\n", what, abbreviate(names))
		}
	}
	without("not in the mesh, and left out", whole.Names())
	without("not in the file, and left as they are", sites)
	if len(reduced) > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "upload, download and links within a site have no effect on gateways, only on the pods of a Planet: %s\n", abbreviate(reduced))
	}
	return part, nil
}

func sitesOf(ctx context.Context, p *paths) ([]string, error) {
	s, err := p.client().Status(ctx)
	if err != nil {
		return nil, explain(err, p)
	}
	sites := []string{s.Self.Site}
	for _, peer := range s.Peers {
		if peer.State != overlay.PeerRevoked && peer.State != overlay.PeerLeft {
			sites = append(sites, peer.Site)
		}
	}
	slices.Sort(sites)
	return slices.Compact(sites), nil
}

func abbreviate(names []string) string {
	const most = 8
	return textfmt.List(names, most)
}

func (f *planetFlags) impairments(t planet.Table) (out []overlay.Impairment) {
	for pair, link := range t {
		out = append(out, overlay.Impairment{From: pair.From, To: pair.To, Link: link, Control: f.control})
	}
	return out
}

func newImpairReplay() *cobra.Command {
	var r replay
	cmd := &cobra.Command{
		Use:   "replay FILE",
		Short: "Replay recorded latency and loss",
		Long: `Replay applies the links in FILE on the gateways of all its sites, and follows the recorded changes
until the end or Ctrl-C. It starts only if all of these gateways accept. If this command is killed,
they clear the impairments within 30 seconds.`,
		Example: "  meshd impair replay planet.json --rename site1=zurich,site2=lagos",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			r.cmd, r.file.name = cmd, args[0]
			return r.run(cmd.Context())
		},
	}
	r.file.add(cmd)
	r.addRun(cmd)
	return cmd
}

type replay struct {
	paths
	cmd  *cobra.Command
	file planetFlags

	mu     sync.Mutex // guards missed, and the output
	missed int
}

func (r *replay) run(ctx context.Context) error {
	p, err := r.file.load(r.cmd, &r.paths)
	if err != nil {
		return err
	}
	links := p.At(0)
	if err = r.ask(ctx, links, false); err == nil {
		r.follow(ctx, p)
	}
	if err := cmp.Or(err, r.ask(ctx, links, true)); err != nil {
		return err
	}
	fmt.Fprintln(r.cmd.OutOrStdout(), "the replay has ended")
	if r.missed > 0 {
		return errors.New("some gateways missed a part of the replay")
	}
	return nil
}

func (r *replay) ask(ctx context.Context, t planet.Table, end bool) error {
	// Never cancelled: it could then arrive after the request that clears everything.
	answer, err := ctl.Impair.Do(context.WithoutCancel(ctx), r.client(), overlay.ImpairRequest{Impairments: r.file.impairments(t), For: replayLease, Clear: end})
	if err != nil {
		return explain(err, &r.paths)
	}
	return impairErrors(answer.Gateways)
}

// follow updates each site separately, so that an unresponsive one delays no other.
func (r *replay) follow(ctx context.Context, p *planet.Planet) {
	var updates sync.WaitGroup
	defer updates.Wait()
	newest := make(map[string]chan planet.Table)
	for _, site := range p.Names() {
		rows := make(chan planet.Table, 1)
		newest[site] = rows
		defer close(rows)
		updates.Go(func() {
			for row := range rows {
				r.note(r.ask(ctx, row, false))
			}
		})
	}
	var before planet.Table
	_ = p.Play(ctx, replayLease/3, func(at time.Duration, t planet.Table) error { // Ctrl-C is a normal end
		rows, changed := make(map[string]planet.Table), 0
		for pair, link := range t {
			if rows[pair.From] == nil {
				rows[pair.From] = make(planet.Table)
			}
			if rows[pair.From][pair] = link; before == nil || before[pair] != link {
				changed++
			}
		}
		for site, row := range rows {
			select {
			case <-newest[site]: // is outdated
			default:
			}
			newest[site] <- row
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		if before = maps.Clone(t); changed > 0 {
			fmt.Fprintf(r.cmd.OutOrStdout(), "%8v  %d of %d links set\n", at.Round(100*time.Millisecond), changed, len(t))
		}
		return nil
	})
}

func (r *replay) note(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.missed++
		cli.Print(r.cmd.ErrOrStderr(), err)
	}
}
