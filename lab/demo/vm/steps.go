package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// suite has the steps of the test.
type suite struct {
	kubeharness.Shell
	vm *kubelab.FreshVM
}

const apply = "KUBEINIT_WAIT=30m kubeinit apply -f cluster.yaml --yes"

// createWorkload starts a pod with a memory limit behind a Service. The pod does not ask for an AppArmor profile.
const createWorkload = `kubectl run web --image ` + kubelab.WebImage + ` --port 8080 --override-type strategic ` +
	`--overrides '{"spec": {"containers": [{"name": "web", "resources": {"limits": {"memory": "64Mi"}}}]}}' && kubectl expose pod web`

func (s suite) checkHost(ctx context.Context) error {
	return errors.Join(
		s.expect(ctx, "uname -r", `\+deb13`),
		s.expect(ctx, "stat -f -c %T /sys/fs/cgroup", `^cgroup2fs$`),
		s.expect(ctx, "aa-enabled", `^Yes$`),
		s.expect(ctx, "grep ^nameserver /etc/resolv.conf", `^nameserver 127\.0\.0\.53$`),
	)
}

func (s suite) install(ctx context.Context) error {
	if err := s.World.PushPolicyEngine(ctx, engineImage); err != nil {
		return err
	}
	version := s.World.Assets().Version()
	minor := version[1:strings.LastIndexByte(version, '.')]
	adapt := `sed -i 's/^  version: .*/  version: "` + minor + `"\n  imageRepository: registry.k8s.io/' cluster.yaml`
	if err := s.Show(ctx, "kubeinit init "+kubelab.SudoUser+"@192.168.10.110", adapt, apply); err != nil {
		return err
	}
	return s.expect(ctx, createWorkload, "service/web exposed")
}

func (s suite) checkNewCluster(ctx context.Context) error { return s.checkCluster(ctx, 0) }

// checkRebootedCluster also expects the two pods of createDatabase.
func (s suite) checkRebootedCluster(ctx context.Context) error { return s.checkCluster(ctx, 2) }

// checkCluster begins with a request of the pod, because after a reboot the API still has the node's earlier conditions.
// others is the number of pods beside web, which have no memory limit.
func (s suite) checkCluster(ctx context.Context, others int) error {
	if err := await(ctx, func() error { return s.expect(ctx, "kubectl exec web -- /web -get http://web:8080", `^pod=web `) }); err != nil {
		return err
	}
	return errors.Join(
		await(ctx, func() error { return s.Show(ctx, "kubeinit status -f cluster.yaml") }),
		s.expect(ctx, "kubectl get nodes -o wide --no-headers", ` Ready +control-plane.* containerd://1\.7\.`),
		// CoreDNS finds this name only if it forwards to the server behind systemd-resolved.
		s.expect(ctx, "kubectl exec web -- /web -get http://"+kubelab.Mirror+"/v2/", `^\{\}$`),
		s.expect(ctx, "for p in $(pgrep -x web); do cat /sys/fs/cgroup$(cut -d : -f 3- /proc/$p/cgroup)/memory.max; done | sort",
			fmt.Sprintf(`^67108864(\nmax){%d}$`, others)),
		s.expect(ctx, "ps -o label:50=,comm= -C web,etcd,kube-apiserver",
			fmt.Sprintf(`^(cri-containerd\.apparmor\.d \(enforce\) +\S+\n?){%d}$`, 3+others)),
		s.expect(ctx, "systemctl --failed --no-legend", `^$`),
	)
}

func (s suite) reboot(ctx context.Context) error {
	fmt.Fprintf(s.Out, "\nroot@%s$ systemctl reboot\n", kubelab.VMName)
	return s.vm.Reboot(ctx)
}

// reset also checks that AppArmor has denied nothing in either boot, such as the signals that stop a container.
func (s suite) reset(ctx context.Context) error {
	return errors.Join(
		s.Show(ctx, "kubeinit reset -f cluster.yaml --yes"),
		s.expect(ctx, "ps -e -o comm= | sed -nE '/^(kube|etcd|coredns|pause|web|meshd|containerd-shim)/p'", `^$`),
		s.expect(ctx, `journalctl -o cat | grep -o 'apparmor="[A-Z]*"' | sort -u`, `^apparmor="STATUS"$`),
	)
}

// expect shows a command on the virtual machine. The output must match the regular expression want.
func (s suite) expect(ctx context.Context, command, want string) error {
	out, err := s.vm.Run(ctx, command)
	out = strings.TrimSpace(out)
	fmt.Fprintf(s.Out, "\nroot@%s$ %s\n%s\n", kubelab.VMName, command, out)
	if err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	if !regexp.MustCompile(want).MatchString(out) {
		return fmt.Errorf("%s: the output %q does not match %#q", command, out, want)
	}
	return nil
}

// await waits until check succeeds. The pauses are long, because each attempt takes CPU time from the emulated machine.
func await(ctx context.Context, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Minute)
	defer cancel()
	for {
		err := check()
		if err == nil || sleep.For(ctx, 20*time.Second) != nil {
			return err
		}
	}
}
