package plugin

import (
	"bytes"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/template"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/pattern"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/project"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// firstExperiment is the template of the file that planet new writes. Its data is a draft.
//
//go:embed new.yaml
var firstExperiment string

// isNewName reports whether planet new accepts a name. The limit of the length leaves room for the index in a pod's host name.
var isNewName = pattern.Matcher(`^[a-z]([-a-z0-9]{0,48}[a-z0-9])?$`)

// draft is the experiment that new writes.
type draft struct {
	Metric          string // that the report leads with, if it is known
	Name, Image     string
	Pods, Runs      int
	Duration        time.Duration
	Command, Client []string // the commands of the pods, and of the optional client pod
	Limited         bool     // the project has only the paths of Include
	Include         []string
}

func newNew() *cobra.Command {
	var d draft
	var client string
	cmd := &cobra.Command{
		Use:   "new NAME [-- COMMAND...]",
		Short: "Write a first experiment for your own command, on a planet of world cities",
		Long: `Write NAME.yaml: an experiment in which each pod runs the command in another city. The latencies are derived from
the distances between the cities. Without a command, the pods measure the RTTs between each other.

The command is a program that ends. With --duration or --client, it is a server, which is stopped at the end of the run.`,
		Example: `  kubectl planet new hello
  kubectl planet new gossip --pods 8 -- python3 node.py
  kubectl planet new raft --duration 1m -- ./node
  kubectl planet new web --client 'python3 load.py web-0.web' -- python3 -m http.server`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			d.Name, d.Command = args[0], args[1:]
			if client != "" {
				// The client waits at the start barrier, which the runner releases when the servers have started.
				d.Client = []string{"sh", "-c", sidecar.RunProgram + " barrier " + sidecar.StartBarrier + " >/dev/null || exit; " + client}
			}
			if err := d.complete(cli.StdOf(cmd).Getenv("HOME")); err != nil {
				return cli.Usage(err)
			}
			text, err := d.text()
			if err != nil {
				return err
			}
			if err := outfile.Create(d.file(), text, 0o644); errors.Is(err, os.ErrExist) {
				return cli.Hint(err, "choose another name, or delete that file")
			} else if err != nil {
				return err
			}
			if d.Limited {
				fmt.Fprintln(cmd.ErrOrStderr(), "note: this directory is your home or is large, so the pods get only the files that the "+
					"command names; add further files to project.include")
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "wrote %s; run it with: %s run %[1]s\n", d.file(), cmd.Root().DisplayName())
			return err
		},
	}
	cmd.Flags().IntVar(&d.Pods, "pods", 5, "`N` pods run the command")
	cmd.Flags().StringVar(&d.Image, "image", "",
		"the `IMAGE` of a registry that has the command (default: this directory, and the programs of this machine)")
	cmd.Flags().DurationVar(&d.Duration, "duration", 0, "the command is a server, and a run lasts for this `TIME`")
	cmd.Flags().StringVar(&client, "client", "",
		"the command is a server, and a further pod runs this shell `COMMAND` once the servers have started")
	return cmd
}

func (d *draft) file() string { return d.Name + ".yaml" }

// complete checks the draft, and chooses its image and its project. Without a command, the pods run the ping of the
// planet-agent image. With a command and without --image, the pods run the command in a snapshot of the working directory.
func (d *draft) complete(home string) error {
	d.Runs = 1
	clients := min(1, len(d.Client)) // the number of client pods
	hasCommandFlags := d.Image != "" || d.Duration > 0 || d.Client != nil
	switch {
	case !isNewName(d.Name):
		return fmt.Errorf("the name %q; want a letter, and then at most 49 lower-case letters, digits and hyphens", d.Name)
	case d.Pods+clients < 2 || d.Pods+clients > planetapi.MaxPods: // a network needs at least two pods
		return fmt.Errorf("--pods: want %d to %d", 2-clients, planetapi.MaxPods-clients)
	case d.Duration < 0:
		return errors.New("--duration: want a time such as 30s")
	case len(d.Command) == 0 && hasCommandFlags:
		return errors.New("--image, --duration and --client want a command after --")
	case len(d.Command) == 0:
		d.Image = "$(planet.image)"
		d.Runs = 3 // so that the first report has confidence intervals, and the first replay a verdict
		d.Metric = "rtt_ms"
		d.Command = []string{sidecar.Program, "ping", "--for", "5s"}
	case d.Image == "":
		d.Image = "$(planet.project)"
		d.limitProject(home)
		return checkHostProgram(d.Command[0])
	}
	return nil
}

// text returns the experiment file.
func (d *draft) text() ([]byte, error) {
	list := func(words []string) string {
		var quoted []string
		for _, word := range words {
			quoted = append(quoted, strconv.Quote(word))
		}
		return strings.Join(quoted, ", ")
	}
	command := func(words []string) string { return strings.ReplaceAll(list(words), "$$", "$$$$") } // Kubernetes turns $$ into $
	var text bytes.Buffer
	text.WriteString(yamldoc.Modeline("experiment"))
	functions := template.FuncMap{"list": list, "command": command, "duration": textfmt.Duration}
	err := template.Must(template.New("").Funcs(functions).Parse(firstExperiment)).Execute(&text, d)
	return text.Bytes(), err
}

// checkHostProgram refuses a program that the user's shell would not find.
func checkHostProgram(program string) error {
	_, err := exec.LookPath(program)
	if errors.Is(err, exec.ErrDot) { // found through a relative entry of PATH, which a shell accepts
		return nil
	}
	if strings.Contains(program, "/") {
		return cli.Hint(err, "build the program and make it executable, or name its image with --image")
	}
	return cli.Hint(err, "write ./NAME for a program in this directory, or name its image with --image")
}

// limitProject sets d.Limited if the working directory cannot be the project as a whole, because it is the home
// directory or is too large. It also sets d.Include to the files that the commands name.
func (d *draft) limitProject(home string) {
	source, err := projectSource(manifest.Project{Directory: ".", MaxSize: manifest.DefaultProjectSize}, home, d.file())
	if err == nil {
		_, err = source.List()
	}
	d.Limited = errors.Is(err, errWholeHome) || errors.Is(err, project.ErrTooLarge) // planet run reports other errors
	for _, word := range hostview.Words(slices.Concat(d.Command, d.Client)) {
		if info, err := os.Stat(word); err == nil && info.Mode().IsRegular() && filepath.IsLocal(word) {
			d.Include = append(d.Include, word)
		}
	}
}
