package plugin

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/live"
)

// onACluster is the hint for a user who tries these commands on a cluster.
const onACluster = "during a run on a cluster, use kubectl exec, kubectl logs and kubectl port-forward"

// The values for the argument onlyUp of onExperiment.
const (
	anyExperiment = false
	startedByUp   = true
)

// onExperiment completes a command that acts on a running experiment. It adds the flag --experiment, and makes the
// command call run with the one experiment that matches. With onlyUp, only experiments that planet up has started match.
func onExperiment(cmd *cobra.Command, onlyUp bool, run func(e live.Experiment, args []string) error) *cobra.Command {
	name := cmd.Flags().StringP("experiment", "e", "", "the experiment's `NAME`, if several are running")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		matching := slices.DeleteFunc(live.List(), func(e live.Experiment) bool {
			named := *name == "" || *name == e.Name || *name == e.String()
			wrongKind := onlyUp && e.ID != live.UpID
			return !named || wrongKind
		})
		what := strings.TrimSpace("experiment " + *name)
		switch {
		case len(matching) == 1:
			return run(matching[0], args)
		case len(matching) > 1:
			return cli.Usage(cli.Hint(fmt.Errorf("several experiments are running: %v", matching), "choose one with --experiment"))
		case onlyUp:
			return cli.Hint(fmt.Errorf("no %s of yours is up", what), kubectl.PluginName()+" up FILE")
		}
		return cli.Hint(fmt.Errorf("no %s of yours is running on this machine", what), kubectl.PluginName()+" up FILE; "+onACluster)
	}
	return cmd
}
