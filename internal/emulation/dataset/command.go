package dataset

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
)

// stdio stands for standard input or output in place of a file name.
const stdio = "-"

// planetImport holds the flags of the command "import".
type planetImport struct {
	options             Options
	unit, decimal, gaps string
	names, output       string
	force               bool
}

// ImportCommand returns the command "import". parent is what the user types before it.
func ImportCommand(parent string) *cobra.Command {
	var i planetImport
	cmd := &cobra.Command{
		Use:   "import FILE...",
		Short: "Convert measured latencies into a planet file",
		Long: `Import reads square matrices and from,to,rtt lists (CSV, TSV, Markdown), WonderNetwork's pings, ping
results of RIPE Atlas, and Shadow's GML, also compressed with gzip or bzip2. Each direction gets half of
its round-trip time. Standard error says how the input was understood, and what was estimated.`,
		Example: fmt.Sprintf(`  %[1]s import PlanetLabData_1 --unit ms --pick 20 -o planet.json
  %[1]s import pings.csv.gz --names servers.csv --sites zurich,tokyo,lagos -o planet.json
  %[1]s import SeattleData_1 SeattleData_2 --unit s --every 10m -o planet.json`, parent),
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
	f.StringVar(&i.gaps, "gaps", string(GapsPath), "`RULE` for pairs without a measurement: path (the shortest over measured pairs), down (100% loss) or refuse")
	return cmd
}

// parseFlags completes i.options from the flags that are text, and returns all mistakes in the flags as one usage error.
func (i *planetImport) parseFlags(cmd *cobra.Command, files []string) error {
	var errs []error
	add := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	o := &i.options
	o.Unit = Unit(i.unit)
	if o.Unit == 0 && i.unit != "" {
		add("--unit %q: want s, ms, us or ns", i.unit)
	}
	o.Decimal = map[string]byte{"point": '.', ".": '.', "comma": ',', ",": ','}[i.decimal]
	if o.Decimal == 0 && i.decimal != "" {
		add("--decimal %q: want point or comma", i.decimal)
	}
	o.Gaps = Gaps(i.gaps)
	if !slices.Contains([]Gaps{GapsPath, GapsDown, GapsRefuse}, o.Gaps) {
		add("--gaps %q: want path, down or refuse", i.gaps)
	}
	if cmd.Flag("pick").Changed && (o.Pick < 2 || o.Pick > planet.MaxSites) {
		add("--pick %d: want 2 to %d", o.Pick, planet.MaxSites)
	}
	if cmd.Flag("seed").Changed && o.Pick == 0 {
		add("--seed does nothing: want --pick too")
	}
	if cmd.Flag("every").Changed && (o.Every <= 0 || len(files) < 2) {
		add("--every %v: want a time above 0, and a file for each moment", o.Every)
	}
	inputs := append(slices.Clone(files), i.names)
	fromStdin := slices.DeleteFunc(inputs, func(name string) bool { return name != stdio })
	if len(fromStdin) > 1 {
		add("standard input can be read once: want - for one file only")
	}
	return cli.Usage(errors.Join(errs...))
}

// run converts the files, and writes the planet to the output file or to standard output. It checks the output file
// before it reads any input, so that a refusal comes at once.
func (i *planetImport) run(cmd *cobra.Command, files []string) error {
	if err := i.parseFlags(cmd, files); err != nil {
		return err
	}
	if err := MayWrite(i.output, i.force); err != nil {
		return err
	}
	d := New(i.options)
	// AwaitInput runs the conversion in a goroutine, and returns at Ctrl-C even if a read blocks.
	p, err := cli.AwaitInput(cmd, func(stdin io.Reader) (*planet.Planet, error) { return i.convert(d, files, stdin) })
	if cmd.Context().Err() == nil { // After an interrupt, convert may still be running and adding notes.
		PrintNotes(cmd, d.Notes())
	}
	if err != nil {
		return err
	}
	if i.output == stdio {
		text := p.Text()
		if len(text) > planet.MaxSize {
			return ErrTooLarge
		}
		_, err := cmd.OutOrStdout().Write(text)
		return err
	}
	if err := Save(i.output, p, i.force); err != nil {
		if len(p.Text()) > planet.MaxSize { // Unlike the error of Save, ErrTooLarge names the flags that help.
			return ErrTooLarge
		}
		return err
	}
	fmt.Fprintf(cmd.OutOrStdout(), "%s: %d sites (%s), %d links and changes\n", i.output, len(p.Sites), textfmt.List(p.Names(), mostListed), len(p.Changes))
	return nil
}

// convert reads the files and the table of names into d, and returns the planet.
func (i *planetImport) convert(d *Dataset, files []string, stdin io.Reader) (*planet.Planet, error) {
	stream := func(file string, read func(name string, r io.Reader) error) error {
		if file == stdio {
			return read("standard input", stdin)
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

// MayWrite refuses an output file that exists, unless --force was given. Even with --force, it refuses a file that
// has content other than a planet.
func MayWrite(file string, force bool) error {
	if file == stdio {
		return nil
	}
	if _, err := os.Lstat(file); err == nil && !force {
		return cli.Hint(fmt.Errorf("%s exists", file), "--force replaces it")
	}
	return outfile.Check(file, isPlanet)
}

// isPlanet is the outfile.Guard that lets only a planet file be replaced.
func isPlanet(old io.Reader) error {
	text, err := io.ReadAll(io.LimitReader(old, planet.MaxSize+1))
	if _, parseErr := planet.Parse("", text); err != nil || parseErr != nil {
		return errors.New("is not a valid planet file")
	}
	return nil
}

// Save writes a planet file that meshd can read again. With replace, it replaces another planet file.
func Save(file string, p *planet.Planet, replace bool) error {
	text, guard := p.Text(), outfile.Never
	if _, err := planet.Parse(file, text); err != nil {
		return fmt.Errorf("not written: %w", err)
	}
	if replace {
		guard = isPlanet
	}
	return outfile.Replace(outfile.Resolve(file), text, 0o644, guard)
}

// PrintNotes prints the notes of an import or an export to standard error.
func PrintNotes(cmd *cobra.Command, notes []string) {
	for _, note := range notes {
		fmt.Fprintln(cmd.ErrOrStderr(), cli.Plain(note))
	}
}
