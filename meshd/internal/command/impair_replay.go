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
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/planet"
)

// replayLease is how long gateways keep an impairment after the last request of a replay. The replay renews the lease
// while it runs. If the command is killed, the lease expires, and the links return to normal by themselves.
const replayLease = 30 * time.Second

// planetFlags are the flags that map a planet file onto the mesh. A planet file describes the links between sites over time.
type planetFlags struct {
	name    string            // the file's name
	rename  map[string]string // from site names in the file to site names in the mesh
	control bool              // impair probes and gossip too
}

func (f *planetFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringToStringVar(&f.rename, "rename", nil, "`OLD=NEW`,…: map site names of the file to sites of the mesh")
	cmd.Flags().BoolVar(&f.control, "control", false, "impair probes and gossip too")
}

// load reads the planet file, and returns the part whose sites are in the mesh. It tells the user what was left out.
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
	// Gateways cannot emulate links within a site, or the rates of hosts. reduced names the sites that had any of these.
	part, reduced := whole.Only(sites...).BetweenSites()
	played := part.Names()
	if len(played) < 2 {
		return nil, cli.Hint(fmt.Errorf("%s has the sites %s, this mesh has %s", inputName(f.name), abbreviate(whole.Names()), abbreviate(sites)),
			"map at least two sites: --rename OLD=NEW,OLD=NEW")
	}
	reportUnplayed := func(what string, names []string) {
		unplayed := slices.DeleteFunc(names, func(s string) bool { return slices.Contains(played, s) })
		if len(unplayed) > 0 {
			fmt.Fprintf(cmd.ErrOrStderr(), "%s: %s\n", what, abbreviate(unplayed))
		}
	}
	reportUnplayed("not in the mesh, and left out", whole.Names())
	reportUnplayed("not in the file, and left as they are", sites)
	if len(reduced) > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "upload, download and links within a site have no effect on gateways, only on the pods of a Planet: %s\n", abbreviate(reduced))
	}
	return part, nil
}

// sitesOf returns the sorted names of the sites that have a member in the mesh.
func sitesOf(ctx context.Context, p *paths) ([]string, error) {
	s, err := p.client().Status(ctx)
	if err != nil {
		return nil, explain(err, p)
	}
	sites := []string{s.Self.Site}
	for _, peer := range s.Peers {
		if peer.State != core.PeerRevoked && peer.State != core.PeerLeft {
			sites = append(sites, peer.Site)
		}
	}
	slices.Sort(sites)
	return slices.Compact(sites), nil
}

// impairments returns an impairment for each link of t, which has the links at one moment.
func (f *planetFlags) impairments(t planet.Table) (out []core.Impairment) {
	for pair, link := range t {
		out = append(out, core.Impairment{From: pair.From, To: pair.To, Link: link, Control: f.control})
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

// replay is one run of meshd impair replay.
type replay struct {
	paths
	cmd  *cobra.Command
	file planetFlags

	mu     sync.Mutex // guards missed, and the output
	missed int        // the number of updates that failed
}

// run sets the initial links, and follows the recorded changes if all gateways have accepted those links.
// It then clears the impairments, also after an error or an interrupt.
func (r *replay) run(ctx context.Context) error {
	p, err := r.file.load(r.cmd, &r.paths)
	if err != nil {
		return err
	}
	const applyLinks, clearLinks = false, true
	links := p.At(0)
	if err = r.send(ctx, links, applyLinks); err == nil {
		r.follow(ctx, p)
	}
	clearErr := r.send(ctx, links, clearLinks)
	if err := cmp.Or(err, clearErr); err != nil {
		return err
	}
	fmt.Fprintln(r.cmd.OutOrStdout(), "the replay has ended")
	if r.missed > 0 {
		return errors.New("some gateways missed a part of the replay")
	}
	return nil
}

// send asks the gateways to apply the links of t for replayLease, or with end to clear these impairments.
func (r *replay) send(ctx context.Context, t planet.Table, end bool) error {
	request := core.ImpairRequest{Impairments: r.file.impairments(t), For: replayLease, Clear: end}
	// The call is never cancelled, because a cancelled request could arrive after the request that clears everything.
	answer, err := ctl.Impair.Do(context.WithoutCancel(ctx), r.client(), request)
	if err != nil {
		return explain(err, &r.paths)
	}
	return impairErrors(answer.Gateways)
}

// follow plays the recorded changes until their end or an interrupt. It also repeats unchanged links, to renew replayLease.
// Each site has its own goroutine, so that an unresponsive site delays no other site.
func (r *replay) follow(ctx context.Context, p *planet.Planet) {
	var updates sync.WaitGroup
	defer updates.Wait()
	newest := make(map[string]chan planet.Table) // for each site, the latest outgoing links that are not sent yet
	for _, site := range p.Names() {
		rows := make(chan planet.Table, 1)
		newest[site] = rows
		defer close(rows)
		updates.Go(func() {
			for row := range rows {
				r.reportFailure(r.send(ctx, row, false))
			}
		})
	}
	var before planet.Table
	_ = p.Play(ctx, replayLease/3, func(at time.Duration, t planet.Table) error { // Ctrl-C is a normal end
		// A row has the links from one site. Every row is sent, and changed is counted only for the progress line.
		rows, changed := make(map[string]planet.Table), 0
		for pair, link := range t {
			if rows[pair.From] == nil {
				rows[pair.From] = make(planet.Table)
			}
			rows[pair.From][pair] = link
			if before == nil || before[pair] != link {
				changed++
			}
		}
		for site, row := range rows {
			select {
			case <-newest[site]: // discard an update that the site has not taken yet
			default:
			}
			newest[site] <- row
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		before = maps.Clone(t)
		if changed > 0 {
			fmt.Fprintf(r.cmd.OutOrStdout(), "%8v  %d of %d links set\n", at.Round(100*time.Millisecond), changed, len(t))
		}
		return nil
	})
}

// reportFailure prints and counts a failed update. It does nothing for a nil error.
func (r *replay) reportFailure(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.missed++
		cli.Print(r.cmd.ErrOrStderr(), err)
	}
}
