package plugin

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/verify"
)

// openSystem returns a client for the namespace of the agents.
func (c *connection) openSystem(cmd *cobra.Command) (*kubectl.Client, io.Writer, error) {
	if c.options.Namespace != "" && c.options.Namespace != planetapi.Namespace {
		return nil, nil, cli.Usage(errors.New("--namespace: the test bed is always in " + planetapi.Namespace))
	}
	c.options.Namespace = planetapi.Namespace
	return c.open(cmd)
}

// agentImageHint tells the user how to get the planet-agent image.
const agentImageHint = `load planet-agent_*.oci.tar of a release into the nodes or a registry, or build the image:
  git clone https://github.com/planetmesh/planetmesh && CGO_ENABLED=0 GOOS=linux go -C planetmesh/kubeinit/planet-agent build
  kubectl planet image planetmesh/kubeinit/planet-agent/planet-agent --tag localhost/planet-agent:1 --out planet-agent.tar`

func newInstall(c *connection) *cobra.Command {
	var image string
	var printOnly, anyNode bool
	var timeout time.Duration
	manifest := func() []byte {
		if anyNode {
			return planetapi.ManifestForAnyNode(image)
		}
		return planetapi.Manifest(image)
	}
	cmd := &cobra.Command{
		Use:   "install --image IMAGE",
		Short: "Install or upgrade the Planet resource, its controller and its agents",
		Long: `Install or upgrade the Planet resource, its controller, and an agent on every node. Then measure an emulated delay
between two pods, directly and through a Service, and delete these pods.
This needs a cluster administrator. A cluster whose inventory enables the test bed gets them from kubeinit instead.`,
		Example: "  kubectl planet install --image localhost/planet-agent:1",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if len(strings.Fields(image)) != 1 {
				err := errors.New("--image: want the name of the planet-agent image, which every node has or can pull")
				return cli.Usage(cli.Hint(err, agentImageHint))
			}
			if printOnly {
				_, err := cmd.OutOrStdout().Write(manifest())
				return err
			}
			ctx := cmd.Context()
			client, progress, err := c.openSystem(cmd)
			if err != nil {
				return err
			}
			// The controller normally runs on a control-plane node. A managed cluster has no such node, so any node must do.
			var controlPlanes struct{ Items []struct{} }
			if err := client.Get(ctx, "/api/v1/nodes?labelSelector="+url.QueryEscape(planetapi.ControlPlaneLabel), &controlPlanes); err != nil {
				return err
			}
			anyNode = anyNode || len(controlPlanes.Items) == 0
			if err := client.Run(ctx, manifest(), progress, "apply", "--server-side", "--field-manager=kubectl-planet", "--filename=-"); err != nil {
				if strings.Contains(err.Error(), "conflict") {
					err = cli.Hint(err, "another program manages this installation; if it is kubeinit, run kubeinit apply")
				}
				return err
			}
			if err := (verify.Test{Client: client, Image: image, Timeout: timeout, Progress: progress}).Run(ctx); err != nil {
				return err
			}
			fmt.Fprintln(cmd.OutOrStdout(), "the test bed is ready in", client.Server)
			return nil
		},
	}
	cmd.Flags().StringVar(&image, "image", "", "the planet-agent `IMAGE`")
	cmd.Flags().BoolVar(&printOnly, "print", false, "print the manifest, and change nothing")
	cmd.Flags().BoolVar(&anyNode, "any-node", false, "let the controller run on any node that is not lent, as it does in a cluster without control-plane nodes")
	cmd.Flags().DurationVar(&timeout, "timeout", 5*time.Minute, "how long to wait for the pods")
	return cmd
}

func newUninstall(c *connection) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "uninstall",
		Short: "Remove what install made, and all Planets",
		Long:  "List what install made and the Planets of all namespaces, and delete them with --yes. Pods go on with the real network.",
		Example: `  kubectl planet uninstall          # lists the objects
  kubectl planet uninstall --yes    # deletes the objects`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			client, progress, err := c.openSystem(cmd)
			if err != nil {
				return err
			}
			// The resource definition shows that the test bed is installed. In reverse order, it is deleted last,
			// so an interrupted command can be repeated.
			separator := []byte("\n---\n")
			documents := bytes.Split(planetapi.Manifest("unused"), separator) // only the names matter, and not the image
			slices.Reverse(documents)
			manifest := bytes.Join(documents, separator)
			var objects, planets strings.Builder
			if err := client.Run(cmd.Context(), manifest, &objects, "get", "--filename=-", "--ignore-not-found", "--output=name"); err != nil {
				return err
			}
			const resource = planetapi.Resource + "." + planetapi.Group
			if !strings.Contains(objects.String(), "/"+resource+"\n") {
				fmt.Fprintln(cmd.OutOrStdout(), "the test bed is not installed in", client.Server)
				return nil
			}
			const names = `--output=jsonpath={range .items[*]}planet/{.metadata.name} in namespace {.metadata.namespace}{"\n"}{end}`
			if err := client.Run(cmd.Context(), nil, &planets, "get", resource, "--all-namespaces", names); err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "to be deleted in %s, with all else in namespace %s:\n%s%s", client.Server, planetapi.Namespace, &planets, &objects)
			if !yes {
				return cli.Hint(errors.New("nothing was deleted"), "add --yes")
			}
			return client.Run(cmd.Context(), manifest, progress, "delete", "--filename=-", "--ignore-not-found", "--timeout=5m")
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "delete; without it, only list")
	return cmd
}
