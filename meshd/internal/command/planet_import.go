package command

import (
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/dataset"
	"github.com/planetmesh/planetmesh/planet"
)

// planetImport is the flags of one call.
type planetImport struct {
	options             dataset.Options
	unit, decimal, gaps string
	names, output       string
	force               bool
}

func newPlanetImport() *cobra.Command {
	var i planetImport
	cmd := &cobra.Command{
		Use:   "import FILE...",
		Short: "Convert measured latencies into a planet file",
		Long: `Import reads square matrices and from,to,rtt lists (CSV, TSV, Markdown), WonderNetwork's pings, ping
results of RIPE Atlas, and Shadow's GML, also compressed with gzip or bzip2. Each direction gets half of
its round-trip time. Standard error says how the input was understood, and what was estimated.`,
		Example: `  meshd planet import PlanetLabData_1 --unit ms --pick 20 -o planet.json
  meshd planet import pings.csv.gz --names servers.csv --sites zurich,tokyo,lagos -o planet.json
  meshd planet import SeattleData_1 SeattleData_2 --unit s --every 10m -o planet.json`,
		Args: cobra.MinimumNArgs(1),
		RunE: i.run,
	}
	f := cmd.Flags()
	f.StringVarP(&i.output, "output", "o", stdio, "planet `FILE` to write")
	f.BoolVar(&i.force, "force", false, "overwrite an existing file")
	f.StringVar(&i.unit, "unit", "", "`UNIT` of the values, if the file does not name it: s, ms, us or ns")
	f.BoolVar(&i.options.OneWay, "one-way", false, "the values are one-way delays, not round-trip times")
	f.StringVar(&i.options.Column, "column", "", "`HEADER` of the column of a list that holds the values (default: the median or mean)")
	f.StringVar(&i.decimal, "decimal", "", "decimal `MARK` of values such as 1,234, if the file does not show it: point or comma")
	f.StringVar(&i.names, "names", "", "CSV `FILE` with the columns id, name, latitude and longitude; only name is required")
	f.DurationVar(&i.options.Every, "every", 0, "make a timeline with this long for each file (default: take the median of all files)")
	f.StringSliceVar(&i.options.Sites, "sites", nil, "keep these `SITE`s, separated by commas")
	f.IntVar(&i.options.Pick, "pick", 0, "keep `N` sites: those of --sites, and others at random")
	f.Uint64Var(&i.options.Seed, "seed", 1, "`NUMBER` that determines the choice of --pick")
	f.BoolVar(&i.options.Symmetric, "symmetric", false, "give both directions of a pair their mean")
	f.StringVar(&i.gaps, "gaps", string(dataset.GapsPath), "`RULE` for pairs without a measurement: path (the shortest over measured pairs), down (100% loss) or refuse")
	return cmd
}

func (i *planetImport) parseFlags(cmd *cobra.Command, files []string) error {
	var errs usageErrors
	o := &i.options
	if o.Unit = dataset.Unit(i.unit); o.Unit == 0 && i.unit != "" {
		errs.add("--unit %q: want s, ms, us or ns", i.unit)
	}
	if o.Decimal = map[string]byte{"point": '.', ".": '.', "comma": ',', ",": ','}[i.decimal]; o.Decimal == 0 && i.decimal != "" {
		errs.add("--decimal %q: want point or comma", i.decimal)
	}
	if o.Gaps = dataset.Gaps(i.gaps); !slices.Contains([]dataset.Gaps{dataset.GapsPath, dataset.GapsDown, dataset.GapsRefuse}, o.Gaps) {
		errs.add("--gaps %q: want path, down or refuse", i.gaps)
	}
	if cmd.Flag("pick").Changed && (o.Pick < 2 || o.Pick > planet.MaxSites) {
		errs.add("--pick %d: want 2 to %d", o.Pick, planet.MaxSites)
	}
	if cmd.Flag("seed").Changed && o.Pick == 0 {
		errs.add("--seed does nothing: want --pick too")
	}
	if cmd.Flag("every").Changed && (o.Every <= 0 || len(files) < 2) {
		errs.add("--every %v: want a time above 0, and a file for each moment", o.Every)
	}
	if inputs := append(slices.Clone(files), i.names); len(slices.DeleteFunc(inputs, func(name string) bool { return name != stdio })) > 1 {
		errs.add("standard input can be read once: want - for one file only")
	}
	return errs.usage()
}

func (i *planetImport) run(cmd *cobra.Command, files []string) error {
	if err := i.parseFlags(cmd, files); err != nil {
		return err
	}
	if err := mayWrite(i.output, i.force); err != nil {
		return err
	}
	d := dataset.New(i.options)
	p, err := awaitInput(cmd, func(stdin io.Reader) (*planet.Planet, error) { return i.convert(d, files, stdin) })
	if cmd.Context().Err() == nil { // otherwise convert still runs
		printNotes(cmd, d.Notes())
	}
	if err != nil {
		return err
	}
	if i.output == stdio {
		text := p.Text()
		if len(text) > planet.MaxSize {
			return dataset.ErrTooLarge
		}
		_, err := cmd.OutOrStdout().Write(text)
		return err
	}
	if err := savePlanet(i.output, p, i.force); err != nil {
		if len(p.Text()) > planet.MaxSize { // savePlanet does not know the flags that help
			return dataset.ErrTooLarge
		}
		return err
	}
	fmt.Fprintf(cmd.OutOrStdout(), "%s: %d sites (%s), %d links and changes\n", i.output, len(p.Sites), abbreviate(p.Names()), len(p.Changes))
	return nil
}

func (i *planetImport) convert(d *dataset.Dataset, files []string, stdin io.Reader) (*planet.Planet, error) {
	stream := func(file string, read func(name string, r io.Reader) error) error {
		if file == stdio {
			return read(inputName(file), stdin)
		}
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		return read(file, f)
	}
	for _, file := range files {
		if err := stream(file, d.Read); err != nil {
			return nil, err
		}
	}
	if i.names != "" {
		if err := stream(i.names, d.ReadNames); err != nil {
			return nil, err
		}
	}
	return d.Planet()
}
