package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// startPod runs the web image on a node, and waits until the pod is ready.
func (s *suite) startPod(ctx context.Context, name, node string, args ...string) error {
	pod := fmt.Sprintf(`# a pod
{apiVersion: v1, kind: Pod, metadata: {name: %s}, spec: {nodeName: %s, terminationGracePeriodSeconds: 0, tolerations: [{operator: Exists}],
  containers: [{name: web, image: %q, args: [%s], resources: {limits: {memory: 64Mi}}}]}}`, name, node, kubelab.WebImage, strings.Join(args, ", "))
	if err := await(ctx, func() error { // the ServiceAccount of a new cluster comes a moment later
		_, err := s.Output(ctx, pod, "kubectl", "apply", "-f", "-")
		return err
	}); err != nil {
		return err
	}
	_, err := s.kubectl(ctx, "wait", "pod/"+name, "--for=condition=Ready", "--timeout="+patience.String())
	return err
}

// startWorkload runs a server in each site and on the lent node. Each pod then reaches the mirror by a name that only the
// resolver of its LAN knows.
func (s *suite) startWorkload(ctx context.Context) error {
	for _, node := range []string{"master01", "node01", lent} {
		if err := s.startPod(ctx, "on-"+node, node); err != nil {
			return err
		}
		if err := await(ctx, func() error {
			return s.Show(ctx, "kubectl exec on-"+node+" -- /web -get http://"+kubelab.Mirror+"/v2/")
		}); err != nil {
			return err
		}
	}
	return nil
}

// failoverBudget is what docs/keepalived.md allows for the loss of a machine, and the retransmissions of TCP after it.
const failoverBudget = 4 * time.Second

// killGateway takes the power of the active gateway while pods talk to the other site, in both directions. Each client
// must keep its TCP connection.
func (s *suite) killGateway(ctx context.Context) error {
	clients := map[string]string{"master01": "node01", "node01": "master01", lent: "master01"}
	for from, to := range clients {
		address, err := s.kubectl(ctx, "get", "pod/on-"+to, "-o", "jsonpath={.status.podIP}")
		if err == nil {
			err = s.startPod(ctx, "from-"+from, from, "-every=100ms", "'-get=http://"+address+":8080/'")
		}
		if err == nil {
			_, err = s.awaitReplies(ctx, from, time.Now())
		}
		if err != nil {
			return err
		}
	}
	active, err := s.World.ActiveGateway(ctx)
	if err != nil {
		return err
	}
	killed := time.Now()
	if err := active.PowerOff(ctx); err != nil {
		return err
	}
	fmt.Fprintf(s.Out, "%s had the virtual address, and has lost its power\n", active.Name())
	var errs []error
	for from := range clients {
		replies, err := s.awaitReplies(ctx, from, time.Now().Add(time.Second))
		if err == nil {
			err = s.judgeFailover(from, replies, killed)
		}
		errs = append(errs, err, s.Show(ctx, "kubectl delete --wait=false pod/from-"+from))
	}
	return errors.Join(append(errs, s.World.RestartGateway(ctx, active))...)
}

// reply is a line of a client's log.
type reply struct {
	at   time.Time
	text string // names the client's address and port
}

// awaitReplies waits until the client on a node has had a reply after a time, and returns all of its replies.
func (s *suite) awaitReplies(ctx context.Context, node string, after time.Time) (replies []reply, err error) {
	err = await(ctx, func() error {
		log, err := s.kubectl(ctx, "logs", "--request-timeout=10s", "from-"+node)
		replies = nil
		for line := range strings.Lines(log) {
			stamp, text, _ := strings.Cut(line, " ")
			if ms, err := strconv.ParseInt(stamp, 10, 64); err == nil && strings.HasPrefix(text, "pod=") {
				replies = append(replies, reply{time.UnixMilli(ms), text})
			}
		}
		if len(replies) == 0 || replies[len(replies)-1].at.Before(after) {
			return errors.Join(fmt.Errorf("the client on %s gets no reply; its log ends with %q", node, log[max(0, len(log)-200):]), err)
		}
		return nil
	})
	return replies, err
}

func (s *suite) judgeFailover(node string, replies []reply, killed time.Time) error {
	replies = replies[slices.IndexFunc(replies, func(r reply) bool { return r.at.After(killed) })-1:]
	var pause time.Duration
	for i, r := range replies[1:] {
		if r.text != replies[0].text {
			return fmt.Errorf("the client on %s lost its connection: first %q, then %q", node, replies[0].text, r.text)
		}
		pause = max(pause, r.at.Sub(replies[i].at))
	}
	return harness.Budget(s.Out, "longest pause of the connection from "+node, pause, failoverBudget)
}

// joinVM adds a node with cgroup v2, whose pod has a memory limit and reaches the other site, and removes the node again.
func (s *suite) joinVM(ctx context.Context) (err error) {
	qemu, err := s.World.StartVM(ctx)
	if err != nil {
		return err
	}
	const name = kubelab.VMName
	if err := s.WriteFile("cluster.yaml", fmt.Appendf(slices.Clone(s.inventory), "  - {name: %s, site: site10, nodeIP: 192.168.10.110, roles: [worker]}\n", name)); err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, s.Show(ctx, "kubeinit reset -f cluster.yaml --yes "+name), s.WriteFile("cluster.yaml", s.inventory), qemu.Kill())
	}()
	// An emulated CPU does not keep up with the bursts of the preflight's probes.
	if err := s.Show(ctx, "kubeinit apply -f cluster.yaml --yes --ignore loss-one-way"); err != nil {
		return err
	}
	// The deletion of its Node has removed the first pod on node01.
	if err := errors.Join(s.startPod(ctx, "on-node01", "node01"), s.startPod(ctx, "on-"+name, name)); err != nil {
		return err
	}
	return s.Show(ctx,
		"kubectl get nodes -o wide",
		"kubectl get --raw /api/v1/nodes/"+name+"/proxy/metrics | grep -x 'kubelet_cgroup_version 2'",
		"kubectl exec on-"+name+" -- /web -get http://$(kubectl get pod/on-node01 -o jsonpath={.status.podIP}):8080/ | grep '^pod=on-node01 '",
		"kubectl exec on-"+name+" -- /web -get http://"+kubelab.Mirror+"/v2/",
		"kubeinit status -f cluster.yaml")
}
