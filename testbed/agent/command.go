// Package agent has the commands of planet-agent, which emulates a wide-area network between the pods of a Kubernetes
// cluster. A Planet resource specifies that network.
package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"

	"github.com/spf13/cobra"
	"k8s.io/klog/v2"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/testbed/agent/cnicache"
	"github.com/planetmesh/planetmesh/testbed/agent/controller"
	"github.com/planetmesh/planetmesh/testbed/agent/kube"
	"github.com/planetmesh/planetmesh/testbed/agent/nodeagent"
	"github.com/planetmesh/planetmesh/testbed/agent/rtt"
	"github.com/planetmesh/planetmesh/testbed/podshaper"
	"github.com/planetmesh/planetmesh/testbed/registry"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Directories of containerd and CRI-O, which the DaemonSet mounts.
const (
	netnsDir = "/run/netns"
	cniDir   = "/var/lib/cni/results"
)

// Main runs the command that the arguments of the process name, and exits.
func Main() {
	ctx, stop := cli.Signals(context.Background())
	defer stop()
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	klog.SetSlogLogger(log)
	root := &cobra.Command{
		Use:     "planet-agent",
		Short:   "Enforce Planet resources; runs inside a Kubernetes cluster",
		Version: version.String(),
	}
	root.AddCommand(agentCommand(log), controllerCommand(log))
	root.AddCommand(sidecar.Commands()...)
	root.AddCommand(registry.Commands()...)
	os.Exit(cli.Main(ctx, root, os.Args[1:], cli.OS()))
}

func agentCommand(log *slog.Logger) *cobra.Command {
	return &cobra.Command{
		Use:   "agent",
		Short: "Shape the traffic to the pods of this node, and pass uploaded images to its container runtime",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			env := cli.StdOf(cmd).Getenv
			self := nodeagent.Identity{Node: env("NODE_NAME"), Pod: env("POD_NAME"), PodUID: env("POD_UID")}
			if self.Node == "" || self.Pod == "" || self.PodUID == "" {
				return cli.Hint(errors.New("NODE_NAME, POD_NAME or POD_UID is not set: the agent runs in its DaemonSet"), "kubectl planet install --help")
			}
			client, err := kube.InCluster(log)
			if err != nil {
				return err
			}
			if err := podshaper.ShortenTimeSlice(); err != nil {
				log.Warn("packets may be late while the CPUs are busy", "err", err)
			}
			go registry.RunProxy(cmd.Context(), registry.Host, log) // ends with the command
			nodeAgent := nodeagent.New(self, client, podshaper.NewNamespaces(netnsDir), cnicache.New(cniDir), rtt.NewProber(cmd.Context()), log)
			return nodeAgent.Run(cmd.Context())
		},
	}
}

func controllerCommand(log *slog.Logger) *cobra.Command {
	return &cobra.Command{
		Use:   "controller",
		Short: "Validate Planets, assign pods to locations and write the status",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			client, err := kube.InCluster(log)
			if err != nil {
				return err
			}
			return controller.New(client, log).Run(cmd.Context())
		},
	}
}
