package etcd

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
)

// heartbeatWait covers two renewals of a kubelet's Lease, which come every 10 s (Kubernetes, Node Status, Heartbeats).
const heartbeatWait = 25 * time.Second

// CheckDead refuses the claim that hosts are dead if the etcd member of a host answers, or its kubelet renews its Lease.
// The condition Ready is no proof of life, because it stays for 50 s after a failure.
func CheckDead(ctx context.Context, a *kube.Client, names []string) error {
	alive := func(name, sign string) error {
		return cli.Faults(cli.Hint(fmt.Errorf("%s is not dead: %s; nothing was changed", name, sign), "reset it without --dead, or switch it off first"))
	}
	plane, err := a.ReadyControlPlane(ctx)
	if err != nil {
		return err
	}
	state, err := readClusterState(ctx, a, plane)
	if err != nil {
		return err
	}
	for _, name := range names {
		if slices.ContainsFunc(state.statuses, func(s memberState) bool { return s.ID == state.id(name) }) {
			return alive(name, "its etcd member answers")
		}
	}
	// Watch the Leases of the Nodes that are not down, for at most heartbeatWait.
	renewTimes := map[string]string{}
	began := time.Now()
	for range kube.Attempts(ctx, heartbeatWait/5) {
		anyNodeUp := false
		for _, name := range names {
			node, err := kube.Get[kubeobj.Node](ctx, a, "node", name)
			if err != nil {
				return err
			}
			if node == nil || node.Down() {
				continue
			}
			renewed, err := a.Kubectl(ctx, "-n", "kube-node-lease", "get", "lease", name, "--ignore-not-found", "-o", "jsonpath={.spec.renewTime}")
			if err != nil {
				return err
			}
			if earlier, seen := renewTimes[name]; seen && earlier != renewed {
				return alive(name, "its kubelet renews its Lease")
			}
			renewTimes[name] = renewed
			anyNodeUp = true
		}
		if !anyNodeUp || time.Since(began) > heartbeatWait {
			return nil
		}
	}
	return context.Cause(ctx)
}
