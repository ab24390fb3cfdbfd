package lent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"regexp"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Resources are amounts of CPU and memory: what a server has, or what all its pods together may use.
type Resources struct {
	MilliCPU int64 `json:"milliCPU"`
	Memory   int64 `json:"memory"` // bytes
}

// String uses the notation of Kubernetes.
func (r Resources) String() string {
	return fmt.Sprintf("%dm CPU and %dMi of memory", r.MilliCPU, r.Memory>>20)
}

// The smallest limits leave room for kube-proxy and one small pod.
const (
	minMilliCPU = 200
	minMemory   = 256 << 20
)

var (
	quantityForm = regexp.MustCompile(`^([0-9]{1,7}(?:\.[0-9]{1,3})?)([A-Za-z]*)$`)
	cpuUnits     = map[string]float64{"": 1000, "m": 1}
	memoryUnits  = map[string]float64{"M": 1e6, "G": 1e9, "Mi": 1 << 20, "Gi": 1 << 30}
)

// parseQuantity converts a number with one of the units to the base unit. It returns 0 for an invalid text or an unknown unit.
func parseQuantity(text string, units map[string]float64) int64 {
	m := quantityForm.FindStringSubmatch(text)
	if m == nil {
		return 0
	}
	n, _ := strconv.ParseFloat(m[1], 64) // the form has only numbers
	return int64(math.Round(n * units[m[2]]))
}

// With returns r with new limits, which are in the notation of Kubernetes. An empty argument keeps that limit of r.
// CPU is rounded down to 10m, the step of systemd's CPUQuota, and memory to whole MiB.
func (r Resources) With(cpu, memory string) (Resources, error) {
	if cpu != "" {
		r.MilliCPU = parseQuantity(cpu, cpuUnits) / 10 * 10
		if r.MilliCPU < minMilliCPU {
			return r, fmt.Errorf("--cpu %q: want a number of CPUs such as 2, 1.5 or 500m, at least %dm", cpu, minMilliCPU)
		}
	}
	if memory != "" {
		r.Memory = parseQuantity(memory, memoryUnits) >> 20 << 20
		if r.Memory < minMemory {
			return r, fmt.Errorf("--memory %q: want a size such as 4Gi or 512Mi, at least %dMi", memory, minMemory>>20)
		}
	}
	return r, nil
}

// Files that hold the limits. The kubelet merges KubeletConfigDir into its configuration (--config-dir), and kubeadm upgrade
// leaves that directory alone. sliceDropIn configures kubepods.slice, the systemd slice of all pods. Its name sorts after the
// drop-ins that the kubelet makes, so its values win.
const (
	KubeletConfigDir = "/etc/kubeinit/kubelet.d"
	kubeletLimits    = KubeletConfigDir + "/limits.conf"
	sliceDropIn      = "/etc/systemd/system/kubepods.slice.d/99-kubeinit-limits.conf"
	appliedFile      = stateDir + "/limits-applied" // records the limits that enforcement has put into effect
)

// LimitSteps returns the steps that limit the pods of a node. capacity is what the server has. The limits go into two places:
//
//   - The kubelet's systemReserved gets the capacity minus the limits, so the scheduler and the eviction manager know the limits.
//   - The systemd slice of all pods gets the limits as a hard cap. systemReserved does not cap CPU time, because the kubelet
//     sets only a CPU weight (pkg/kubelet/cm/node_container_manager_linux.go).
//
// Two steps write these files before the kubelet starts. The last step puts the limits into effect. It needs a running
// kubelet, and waits for the steps with the IDs in after.
func LimitSteps(node string, limits, capacity Resources, after ...string) (phase.List, error) {
	if limits.MilliCPU > capacity.MilliCPU || limits.Memory > capacity.Memory {
		return nil, cli.Usage(cli.Hint(fmt.Errorf("the limits are %s, but this server has %s", limits, capacity), "choose a smaller --cpu or --memory"))
	}
	const header = "# written by kubeinit; change it with: kubeinit node limit\n"
	var l phase.List
	l.Add(phase.Prepare, node, "limits-kubelet", action.File{Path: kubeletLimits, Content: fmt.Appendf(nil,
		header+"apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nsystemReserved: {cpu: \"%dm\", memory: \"%d\"}\nkubeReserved: {cpu: \"0\", memory: \"0\"}\n",
		capacity.MilliCPU-limits.MilliCPU, capacity.Memory-limits.Memory)})
	// CPUQuota is in per cent of one CPU, so 1 % is 10m.
	l.Add(phase.Prepare, node, "limits-slice", action.File{Path: sliceDropIn, Content: fmt.Appendf(nil,
		header+"[Slice]\nCPUQuota=%d%%\nMemoryMax=%d\n", limits.MilliCPU/10, limits.Memory)})
	l.Add(phase.Policy, node, "limits", enforcement{limits}, after...)
	return l, nil
}

// enforcement makes systemd and the kubelet use the limits, and checks them in the kernel.
type enforcement struct{ limits Resources }

// String is the title of the step.
func (enforcement) String() string { return "limits of all pods together" }

// cgroupScript prints the CPU quota, its period and the memory limit of all pods, with cgroup v2 or v1.
const cgroupScript = `cd /sys/fs/cgroup && { cat kubepods.slice/cpu.max kubepods.slice/memory.max 2>/dev/null ||
cat cpu/kubepods.slice/cpu.cfs_quota_us cpu/kubepods.slice/cpu.cfs_period_us memory/kubepods.slice/memory.limit_in_bytes; }`

// checkCgroup fails unless the cgroup of all pods has the limits.
func (e enforcement) checkCgroup(ctx context.Context, h host.Host) error {
	out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", cgroupScript}})
	if err != nil {
		return err
	}
	var quota, period, memory int64
	_, err = fmt.Sscan(out.Stdout, &quota, &period, &memory)
	valid := err == nil && period > 0
	if !valid || (Resources{MilliCPU: quota * 1000 / period, Memory: memory}) != e.limits {
		return fmt.Errorf("the cgroup kubepods.slice has the CPU quota, period and memory limit %q, want %s", out.Stdout, e.limits)
	}
	return nil
}

// Observe reports a change unless the kernel has the limits, and appliedFile says that the kubelet was started with them.
func (e enforcement) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	applied, err := h.ReadFile(ctx, appliedFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if string(applied) == e.limits.String() && e.checkCgroup(ctx, h) == nil {
		return nil, nil
	}
	return []phase.Change{{What: e.String(), From: string(applied), To: e.limits.String()}}, nil
}

// reloadScript reloads systemd and restarts the kubelet. It skips the restart if the kubelet has just joined with these limits,
// because a restart would interrupt the first pods. That is so if appliedFile is missing, and the limits are older than kubelet.conf.
const reloadScript = "systemctl daemon-reload && { [ ! -e " + appliedFile + " ] && [ " + kubeletLimits + " -ot " + kube.KubeletConf + " ] || systemctl restart kubelet.service; }"

// Apply has systemd and the kubelet read the limits; pods keep running.
func (e enforcement) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	if _, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", reloadScript}}); err != nil {
		return err
	}
	if err := kube.Poll(ctx, time.Minute, func() error { return e.checkCgroup(ctx, h) }); err != nil {
		return cli.Hint(fmt.Errorf("the limits are not in effect: %w", err), "systemctl status kubepods.slice; containerd must use the systemd cgroup driver")
	}
	return h.WriteFile(ctx, appliedFile, []byte(e.limits.String()), 0o644)
}

// Verify reads the cgroup again.
func (e enforcement) Verify(ctx context.Context, h host.Host) error { return e.checkCgroup(ctx, h) }

// Undo does nothing: the slice is removed with the node.
func (enforcement) Undo(context.Context, host.Host) error { return nil }
