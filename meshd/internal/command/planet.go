package command

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/emulation/dataset"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/planet"
)

func newPlanet() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "planet",
		Short: "Import measured latencies, inspect planet files, export them to Shadow",
		Long: `A planet file describes the links between sites, for meshd impair. These commands need neither a
gateway nor root.`,
	}
	cmd.AddCommand(dataset.ImportCommand("meshd planet"), newPlanetShow(), newPlanetExport())
	return cmd
}

// readPlanet reads a planet file, and prints its warnings.
func readPlanet(cmd *cobra.Command, file string) (*planet.Planet, error) {
	text, err := readInput(cmd, file, planet.MaxSize)
	if err != nil {
		return nil, err
	}
	p, warnings, err := planet.ParseWithWarnings(inputName(file), text)
	if err != nil && !bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) { // not JSON, so it may be a table of measurements
		return nil, cli.Hint(err, "to convert measured latencies: meshd planet import "+textfmt.ShellWord(file)+" --output planet.json")
	}
	printWarningBlock(cmd.ErrOrStderr(), warnings, false)
	return p, err
}

// readPlanetAt is readPlanet for a command with the flag --at. It also checks that at lies within the planet's timeline.
func readPlanetAt(cmd *cobra.Command, file string, at time.Duration) (*planet.Planet, error) {
	p, err := readPlanet(cmd, file)
	switch {
	case err != nil:
		return nil, err
	case at < 0:
		return nil, cli.Usage(fmt.Errorf("--at %v: want a time since the beginning", at))
	case p.Duration > 0 && at >= p.Duration:
		return nil, cli.Usage(fmt.Errorf("--at %v: want less than the planet's duration, %v", at, p.Duration))
	}
	return p, nil
}

// renamed applies the flag --rename.
func renamed(p *planet.Planet, names map[string]string) (*planet.Planet, error) {
	if len(names) == 0 { // spares a copy of all links
		return p, nil
	}
	p, err := p.Renamed(names)
	if err != nil {
		return nil, cli.Usage(fmt.Errorf("--rename: %w", err))
	}
	return p, nil
}

// planetSummary is the result of meshd planet show.
type planetSummary struct {
	Version  int           `json:"version"`
	Note     string        `json:"note,omitempty"`
	Duration time.Duration `json:"durationNanos,omitempty"`
	Links    int           `json:"links"` // entries of the file
	Sites    []siteSummary `json:"sites"`
}

// siteSummary has the round-trip times to the sites that a site reaches.
type siteSummary struct {
	Name    string        `json:"name"`
	Reaches int           `json:"reaches"`
	Min     time.Duration `json:"minRttNanos"`
	Median  time.Duration `json:"medianRttNanos"`
	Max     time.Duration `json:"maxRttNanos"`
}

func newPlanetShow() *cobra.Command {
	var at time.Duration
	cmd := &cobra.Command{
		Use:     "show FILE",
		Aliases: []string{"list"},
		Short:   "Check a planet file, and list its sites with their round-trip times",
		Example: "  meshd planet show planet.json",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := readPlanetAt(cmd, args[0], at)
			if err != nil {
				return err
			}
			return printResult(cmd, summarisePlanet(p, at), printPlanet)
		},
	}
	cmd.Flags().DurationVar(&at, "at", 0, "the moment to show")
	return withJSON(cmd)
}

// summarisePlanet returns the round-trip times of each site at one moment. A site reaches another site unless one of the
// two directions loses every packet (Loss is 1).
func summarisePlanet(p *planet.Planet, at time.Duration) planetSummary {
	summary := planetSummary{Version: ctl.Version, Note: p.Note, Duration: p.Duration, Links: len(p.Changes)}
	links := p.At(at)
	for _, a := range p.Sites {
		var rtts []time.Duration
		for _, b := range p.Sites {
			there, back := links[planet.Pair{From: a.Name, To: b.Name}], links[planet.Pair{From: b.Name, To: a.Name}]
			if a != b && there.Loss < 1 && back.Loss < 1 {
				rtts = append(rtts, there.Delay+back.Delay)
			}
		}
		s := siteSummary{Name: a.Name, Reaches: len(rtts)}
		slices.Sort(rtts)
		if len(rtts) > 0 {
			s.Min, s.Median, s.Max = rtts[0], rtts[len(rtts)/2], rtts[len(rtts)-1]
		}
		summary.Sites = append(summary.Sites, s)
	}
	return summary
}

func printPlanet(w io.Writer, p planetSummary, colour bool) {
	fmt.Fprintf(w, "%d sites, %d links and changes%s\n", len(p.Sites), p.Links, when(p.Duration > 0, " over "+p.Duration.String()))
	fmt.Fprintln(w, when(p.Note != "", wrapped(w, "", printable(p.Note))+"\n"))
	t := new(table)
	t.head("SITE", "REACHES", "MIN RTT", "MEDIAN", "MAX")
	for _, s := range p.Sites {
		rtt := func(d time.Duration) cell { return text(when(s.Reaches > 0, milliseconds(d)+" ms")) }
		t.add(text(s.Name), text(fmt.Sprint(s.Reaches)), rtt(s.Min), rtt(s.Median), rtt(s.Max))
	}
	t.print(w, colour)
}

func newPlanetExport() *cobra.Command {
	var (
		at        time.Duration
		bandwidth string
	)
	cmd := &cobra.Command{
		Use:   "export FILE",
		Short: "Print a planet as a GML network graph for the Shadow simulator",
		Long: `Export prints delay and loss at one moment. Hosts at the same site are 1 ms apart, unless the site
has a link to itself. Set network.use_shortest_path to false in Shadow's configuration, or it routes
around slow links.`,
		Example: "  meshd planet export planet.json > graph.gml",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			rate, ok := planet.ParseRate(bandwidth)
			if !ok {
				return cli.Usage(errors.New("--bandwidth: want 1kbit to 1000gbit, such as 100mbit"))
			}
			p, err := readPlanetAt(cmd, args[0], at)
			if err != nil {
				return err
			}
			graph, notes := dataset.GML(p, at, rate)
			dataset.PrintNotes(cmd, notes)
			_, err = cmd.OutOrStdout().Write(graph)
			return err
		},
	}
	cmd.Flags().DurationVar(&at, "at", 0, "the moment to export")
	cmd.Flags().StringVar(&bandwidth, "bandwidth", "1gbit", "`RATE` of each simulated host whose site has no upload or download")
	return cmd
}
