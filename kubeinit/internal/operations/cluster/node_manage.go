package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/apiproxy"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/upgrade"
)

// Limit changes how much CPU and memory the cluster's pods may use of this lent server, and waits until the Node is Ready.
func (o *LentServer) Limit(ctx context.Context, c Console) error {
	return o.onLentServer(ctx, c, func(ctx context.Context, s *server) error { return s.limit(ctx) })
}

func (s *server) limit(ctx context.Context) error {
	if err := s.checkJoined(ctx); err != nil {
		return err
	}
	gathered, err := facts.Gather(ctx, s.host)
	if err != nil {
		return err
	}
	all, err := lent.LimitSteps(s.host.Name(), s.settings.Limits, capacityOf(gathered))
	if err != nil {
		return err
	}
	if began, err := s.execute(ctx, all, "Pods that do not fit the new limits are stopped.\n"); err != nil || !began {
		return err
	}
	return s.awaitReady(ctx)
}

// Upgrade brings this lent server to the cluster's version and configuration. moved is usually empty. If the server cannot
// reach the API because the control planes have new addresses, moved is one of those addresses (--server).
func (o *LentServer) Upgrade(ctx context.Context, c Console, moved string) error {
	address, err := netip.ParseAddr(moved)
	switch {
	case moved != "" && err != nil:
		return cli.Usage(fmt.Errorf("--server %s: want the nodeIP of a control plane, without a port", moved))
	case moved != "" && o.DryRun:
		return cli.Usage(errors.New("--server changes the API proxy before the plan, and so excludes --dry-run"))
	}
	return o.onLentServer(ctx, c, func(ctx context.Context, s *server) error {
		if err := s.checkJoined(ctx); err != nil {
			return err
		}
		if address.IsValid() {
			if err := s.addAPIServer(ctx, address); err != nil {
				return err
			}
		}
		return s.upgrade(ctx)
	})
}

// addAPIServer adds an upstream to the API proxy, which is the local load balancer through which this node reaches the API
// servers. It restores the proxy's configuration unless the API then answers within a minute. A wrong address is harmless,
// because clients still verify the server with the cluster's CA.
func (s *server) addAPIServer(ctx context.Context, address netip.Addr) error {
	before, err := s.host.ReadFile(ctx, apiproxy.ConfigFile)
	if err != nil {
		return cli.Hint(err, "--server needs a cluster whose endpoint is the API proxy")
	}
	config, err := apiproxy.ParseConfig(before)
	if err != nil {
		return fmt.Errorf("%s: %w", apiproxy.ConfigFile, err)
	}
	added := netip.AddrPortFrom(address, config.Upstreams[0].Address.Port())
	if !slices.ContainsFunc(config.Upstreams, func(u apiproxy.Upstream) bool { return u.Address == added }) {
		config.Upstreams = append(config.Upstreams, apiproxy.Upstream{Address: added})
	}
	if err := s.host.WriteFile(ctx, apiproxy.ConfigFile, config.JSON(), 0o644); err != nil {
		return err
	}
	if err := kube.Poll(ctx, time.Minute, func() error {
		_, err := kube.NodeClient(s.host).Kubectl(ctx, "get", "--raw", "/readyz")
		return err
	}); err != nil {
		return errors.Join(fmt.Errorf("no API server of this cluster answers at %v: %w", added, err),
			s.host.WriteFile(context.WithoutCancel(ctx), apiproxy.ConfigFile, before, 0o644))
	}
	return nil
}

// upgrade fetches this node's configuration from the cluster. It upgrades the kubelet if that runs another version than the
// cluster, or if an earlier upgrade is unfinished. It then applies the rest of the configuration.
func (s *server) upgrade(ctx context.Context) error {
	api, name := kube.NodeClient(s.host), s.host.Name()
	config, err := lent.ReadConfig(ctx, api, name)
	if err != nil {
		return cli.Hint(err, "if the control planes have moved, add --server ADDRESS; if the operator has revoked this node: kubeinit node leave --offline")
	}
	s.settings.Config = *config
	state, err := api.Kubectl(ctx, "get", "node", name, "--ignore-not-found", "-o", `jsonpath={.status.nodeInfo.kubeletVersion} {.metadata.annotations.kubeinit/upgrading}`)
	if err != nil {
		return err
	}
	// The annotation kubeinit/upgrading is on the Node while an upgrade is unfinished.
	running, unfinished, _ := strings.Cut(state, " ")
	otherVersion := running != "" && running != "v"+config.Decisions.Versions.Kubernetes
	if otherVersion || unfinished != "" {
		if began, err := s.upgradeKubelet(ctx); err != nil || !began {
			return err
		}
	}
	const upgrading = false // the kubelet has the cluster's version by now
	in, _, err := s.inspect(ctx, upgrading)
	if err != nil {
		return err
	}
	all, err := steps.LentNode(in)
	if err != nil {
		return err
	}
	if began, err := s.execute(ctx, all, ""); err != nil || !began {
		return err
	}
	return s.awaitReady(ctx)
}

// upgradeKubelet upgrades the Kubernetes programs of this server, and containerd if that is too old. began is false if no
// step was run: after an early error, or with --dry-run.
func (s *server) upgradeKubelet(ctx context.Context) (began bool, err error) {
	const upgrading = true
	in, src, err := s.inspect(ctx, upgrading)
	if err != nil {
		return false, err
	}
	var o upgrade.Options
	o.Runtimes, err = src.runtimeUpgrades(ctx, &in, in.Inventory.MinorVersion())
	skipNoNode := func(string) bool { return false }
	if err := errors.Join(err, src.checkInstallable(ctx, in.Decisions.Versions.Kubernetes, skipNoNode)); err != nil {
		return false, cli.Faults(err)
	}
	all, err := upgrade.LentNode(in, o)
	if err != nil {
		return false, err
	}
	return s.execute(ctx, all, "")
}

// Leave removes this server from its cluster and rolls back its journal. If offline is set, the cluster is not contacted.
func (o *LentServer) Leave(ctx context.Context, c Console, offline bool) error {
	return o.onLentServer(ctx, c, func(ctx context.Context, s *server) error { return s.leave(ctx, offline) })
}

func (s *server) leave(ctx context.Context, offline bool) error {
	state, err := s.checkOwner(ctx)
	if err != nil {
		return err
	}
	c := &s.settings.Config
	cluster := c.Inventory.Cluster.Name
	p, err := (&phase.Executor{Hosts: s.hosts}).PlanUndo(ctx, s.resetSteps(), []string{c.Name})
	if err != nil {
		return err
	}
	s.view.Destructive(p)
	s.view.Tell("Before you agree", fmt.Sprintf("%s leaves cluster %s, and every change in its journal is rolled back. To join again, it needs a new invitation.\n", c.Name, cluster))
	if s.DryRun {
		return nil
	}
	if err := s.confirmDestructive(ctx, p, func() error { return s.console.confirmUnless(s.Yes, "Leave cluster "+cluster+"?") }); err != nil {
		return err
	}
	// There is nothing to tell the cluster if an earlier attempt has done so (Left), or if the kubelet never got its credentials.
	inCluster := !s.settings.Left && state.Has(ownership.KubeletConf)
	if !offline && inCluster {
		if err := s.leaveCluster(ctx); err != nil {
			return cli.Hint(fmt.Errorf("remove %s from the cluster: %w", c.Name, err), "repeat the command; or restore this server without the cluster: kubeinit node leave --offline")
		}
	}
	if err := s.rollBack(ctx); err != nil {
		return err
	}
	s.view.Close()
	fmt.Fprintf(s.console.Out, "this server is restored, and no longer lent to cluster %s\n", cluster)
	if !s.settings.Left {
		fmt.Fprintf(s.console.Out, "the cluster was not told; unless its operator has done so: kubeinit invite revoke %s -f FILE\n", c.Name)
	}
	return nil
}

// leaveCluster removes the node from the API and then from the mesh, and records that in the settings. The mesh comes last,
// because a member reaches the API through the mesh.
func (s *server) leaveCluster(ctx context.Context) error {
	if err := lent.Leave(ctx, s.host, s.warn); err != nil {
		return err
	}
	if s.settings.Config.Node().InMesh() {
		if err := mesh.Leave(ctx, s.host); err != nil {
			return err
		}
	}
	s.settings.Left = true
	return s.settings.Write(ctx, s.host)
}

// resetSteps returns the steps whose changes a rollback undoes. The steps get no hosts, because the owner has no SSH access
// to a control plane. leaveCluster removes the Node instead.
func (s *server) resetSteps() []phase.Step {
	return steps.ResetSteps(&s.settings.Config.Inventory, map[string]host.Host{})
}

// rollBack undoes the changes in the server's journal, and removes the journal.
func (s *server) rollBack(ctx context.Context) error {
	e := &phase.Executor{Hosts: s.hosts, Events: s.view.Event, Warn: s.warn, Command: "kubeinit node leave", Rollback: "kubeinit node leave --offline"}
	return rollBackHosts(ctx, e, s.resetSteps(), [][]string{{s.host.Name()}})
}
