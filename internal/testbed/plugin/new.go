package plugin

import (
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/outfile"
	"github.com/planetmesh/planetmesh/internal/testbed/pattern"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/project"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

// firstExperiment is a format for the name, the number of pods, the image, the command, and the key project.
//
//go:embed new.yaml
var firstExperiment string

// isNewName leaves room for the index in the host name of a pod.
var isNewName = pattern.Matcher(`^[a-z]([-a-z0-9]{0,48}[a-z0-9])?$`)

func newNew() *cobra.Command {
	var pods int
	var reference string
	cmd := &cobra.Command{
		Use:   "new NAME [-- COMMAND...]",
		Short: "Write a first experiment for your own command, on a planet of world cities",
		Long: `Write NAME.yaml: an experiment in which each pod runs the command in another city. The latencies are derived from
the distances between the cities. Without a command, the pods measure the RTTs between each other.`,
		Example: `  kubectl planet new hello
  kubectl planet new gossip --pods 8 -- python3 node.py`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			text, err := firstFile(args[0], pods, reference, args[1:], cli.StdOf(cmd).Getenv("HOME"))
			if err != nil {
				return cli.Usage(err)
			}
			file := args[0] + ".yaml"
			if err := outfile.Create(file, text, 0o644); err != nil {
				return err
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "wrote %s; run it with: %s run %[1]s\n", file, cmd.Root().DisplayName())
			return err
		},
	}
	cmd.Flags().IntVar(&pods, "pods", 5, "`N` pods run the command")
	cmd.Flags().StringVar(&reference, "image", "", "the `IMAGE` of a registry that has the command (default: the programs of this machine)")
	return cmd
}

func firstFile(name string, pods int, reference string, command []string, home string) ([]byte, error) {
	var projectKey string
	switch {
	case !isNewName(name):
		return nil, fmt.Errorf("the name %q; want a letter, and then at most 49 lower-case letters, digits and hyphens", name)
	case pods < 2 || pods > planetapi.MaxPods:
		return nil, fmt.Errorf("--pods: want 2 to %d", planetapi.MaxPods)
	case len(command) == 0 && reference != "":
		return nil, errors.New("--image: want a command after --")
	case len(command) == 0:
		reference = "$(planet.image)"
		command = []string{sidecar.Program, "ping", "--for", "5s", "--series"}
	case reference == "":
		reference = "$(planet.project)"
		if err := checkHostProgram(command[0]); err != nil {
			return nil, err
		}
		projectKey = limitProject(name+".yaml", command, home)
	}
	var words []string
	for _, word := range command {
		words = append(words, strconv.Quote(strings.ReplaceAll(word, "$$", "$$$$"))) // Kubernetes turns $$ into $
	}
	return fmt.Appendf(nil, firstExperiment, name, pods, reference, strings.Join(words, ", "), projectKey), nil
}

// checkHostProgram refuses a program that the user's shell would not find.
func checkHostProgram(program string) error {
	_, err := exec.LookPath(program)
	if errors.Is(err, exec.ErrDot) {
		return nil
	}
	if strings.Contains(program, "/") {
		return cli.Hint(err, "build the program and make it executable, or name its image with --image")
	}
	return cli.Hint(err, "write ./NAME for a program in this directory, or name its image with --image")
}

// limitProject returns nothing if the working directory can be the project as a whole. Otherwise it returns a key that
// includes only the files that the commands name.
func limitProject(file string, commands []string, home string) string {
	source, err := projectSource(manifest.Project{Directory: ".", MaxSize: manifest.DefaultProjectSize}, home, file)
	if err == nil {
		_, err = source.List()
	}
	if !errors.Is(err, errWholeHome) && !errors.Is(err, project.ErrTooLarge) {
		return "" // planet run reports other errors
	}
	var files []string
	for _, word := range hostview.Words(commands) {
		if info, err := os.Stat(word); err == nil && info.Mode().IsRegular() && filepath.IsLocal(word) {
			files = append(files, strconv.Quote(word))
		}
	}
	const key = "  project: # this directory is your home or is large, so the pods and the archive get only these paths\n    include: [%s]\n"
	return fmt.Sprintf(key, strings.Join(files, ", "))
}
