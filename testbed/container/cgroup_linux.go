package container

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// Cgroup is the directory of a cgroup of version 2 (Linux: admin-guide/cgroup-v2.rst).
type Cgroup string

const cgroupRoot = "/sys/fs/cgroup"

// delegate obtains a cgroup in which this process may create children with limits, even without root. It returns "" if that
// fails, for example without systemd or cgroup v2; containers then have no limits.
//
// delegate asks systemd to move this process into a new scope with Delegate=true. The scope is the proof that the cgroup
// is ours, and systemd removes it with its last process (org.freedesktop.systemd1(5)).
func delegate(ctx context.Context) Cgroup {
	if _, err := os.Stat(cgroupRoot + "/cgroup.controllers"); err != nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	bus := "--user"
	if os.Geteuid() == 0 {
		bus = "--system"
	}
	scope := fmt.Sprintf("planet-%x.scope", rand.Uint64())
	// The arguments are the unit's name, the mode "fail", three properties with their D-Bus types, and no auxiliary units.
	err := exec.CommandContext(ctx, "busctl", bus, "call", "org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager",
		"StartTransientUnit", "ssa(sv)a(sa(sv))", scope, "fail", "3", "PIDs", "au", "1", strconv.Itoa(os.Getpid()),
		"Delegate", "b", "true", "CollectMode", "s", "inactive-or-failed", "0").Run()
	// systemd moves the process after the call has returned, so the loop polls until the timeout.
	for ; err == nil; err = sleep.For(ctx, 10*time.Millisecond) {
		text, _ := os.ReadFile("/proc/self/cgroup") // After an error, the loop tries again.
		_, own, _ := strings.Cut(strings.TrimSpace(string(text)), "0::")
		if filepath.Base(own) == scope {
			return Cgroup(cgroupRoot + own).enableControllers()
		}
	}
	return ""
}

// enableControllers lets the children of c have CPU and memory limits. It returns c, or "" if that fails.
// A cgroup whose children have limits must have no processes itself, so this process first moves into a child.
func (c Cgroup) enableControllers() Cgroup {
	leaf, err := c.Child(Limits{})
	if err != nil {
		return ""
	}
	if err := leaf.write("cgroup.procs", "0"); err != nil { // 0 stands for the writing process.
		return ""
	}
	if err := c.write("cgroup.subtree_control", "+cpu +memory"); err != nil {
		return ""
	}
	return c
}

// Delegated returns the cgroup that delegate has obtained, in the process that Isolate has started. That process can set
// limits on children of the cgroup. The result is "" if there is no such cgroup.
func Delegated() Cgroup { return Cgroup(os.Getenv(cgroupVariable)) }

// Limits are those of a container. Zero is unlimited.
type Limits struct {
	CPUs   float64
	Memory int64 // bytes
}

// Child creates a cgroup with limits.
func (c Cgroup) Child(l Limits) (Cgroup, error) {
	dir, err := os.MkdirTemp(string(c), "")
	if err != nil {
		return "", err
	}
	child := Cgroup(dir)
	if l.CPUs > 0 {
		const period, minQuota = 100_000, 1000 // microseconds
		err = child.write("cpu.max", fmt.Sprint(max(minQuota, int64(l.CPUs*period)), period))
	}
	if l.Memory > 0 {
		err = errors.Join(err, child.write("memory.max", fmt.Sprint(l.Memory)))
		_ = child.write("memory.swap.max", "0") // a kernel without swap accounting lacks the file
	}
	if err != nil {
		return "", errors.Join(err, os.Remove(dir))
	}
	return child, nil
}

// OOMKilled reports whether the kernel has killed a process of the cgroup for lack of memory.
func (c Cgroup) OOMKilled() bool {
	text, err := os.ReadFile(string(c) + "/memory.events")
	return c != "" && err == nil && !strings.Contains(string(text), "\noom_kill 0\n")
}

func (c Cgroup) write(name, value string) error {
	return os.WriteFile(filepath.Join(string(c), name), []byte(value), 0o644)
}
