//go:build linux

package kubelab

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// cgroupRoot is where the hierarchies are.
const cgroupRoot = "/sys/fs/cgroup"

// labName names the cache folder of a kind of laboratory, and its cgroups. Two kinds can run at the same time.
type labName string

const (
	kubeLab     labName = "kubelab"
	machinesLab labName = "machines"
)

// cgroupTop is the folder of the laboratory in every hierarchy.
func (l labName) cgroupTop() string { return "planetmesh-" + string(l) }

// needControllers are those that a kubelet and a container runtime cannot do without.
var needControllers = []string{"cpu", "cpuacct", "cpuset", "devices", "freezer", "memory", "pids"}

// hierarchies are the machine's version 1 hierarchies and, as "unified", its version 2 one, by the names of their folders.
func hierarchies() ([]string, error) {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil, err
	}
	names := parseHierarchies(string(mounts))
	have := strings.Split(strings.Join(names, ","), ",")
	var missing []string
	for _, c := range needControllers {
		if !slices.Contains(have, c) {
			missing = append(missing, c)
		}
	}
	if len(missing) > 0 {
		return nil, fmt.Errorf("cgroup controllers %s are not below %s as version 1 hierarchies; "+
			"a machine with version 2 alone cannot run the laboratory",
			strings.Join(missing, ", "), cgroupRoot)
	}
	return names, nil
}

// parseHierarchies reads a /proc/PID/mountinfo (proc(5)): mount point in field 5, type behind the single hyphen.
func parseHierarchies(mountinfo string) []string {
	var names []string
	for line := range strings.Lines(mountinfo) {
		before, after, ok := strings.Cut(line, " - ")
		fields, kind := strings.Fields(before), strings.Fields(after)
		if !ok || len(fields) < 5 || len(kind) == 0 {
			continue
		}
		name, ok := strings.CutPrefix(fields[4], cgroupRoot+"/")
		if !ok || name == "" || strings.Contains(name, "/") || slices.Contains(names, name) {
			continue
		}
		if kind[0] == "cgroup" || kind[0] == "cgroup2" && name == "unified" {
			names = append(names, name)
		}
	}
	return names
}

// makeCgroups makes a machine's cgroup in every hierarchy. As on a real machine, no cgroup of an earlier boot remains.
// Otherwise cAdvisor waits three seconds for the task of each former container, and the kubelet starts no pod meanwhile.
func (l labName) makeCgroups(machine string) (map[string]string, error) {
	names, err := hierarchies()
	if err != nil {
		return nil, err
	}
	if err := l.removeCgroups(machine); err != nil {
		return nil, err
	}
	cgroups := make(map[string]string)
	for _, name := range names {
		top := filepath.Join(cgroupRoot, name, l.cgroupTop())
		cgroups[name] = filepath.Join(top, machine)
		if err := os.MkdirAll(cgroups[name], 0o755); err != nil {
			return nil, err
		}
		controllers := strings.Split(name, ",")
		if slices.Contains(controllers, "cpu") {
			if err := weigh(top); err != nil {
				return nil, err
			}
		}
		if !slices.Contains(controllers, "cpuset") {
			continue
		}
		for _, dir := range []string{top, cgroups[name]} { // empty at first, and nothing can enter
			for _, file := range []string{"cpuset.cpus", "cpuset.mems"} {
				value, err := os.ReadFile(filepath.Join(cgroupRoot, name, file))
				if err != nil {
					return nil, err
				}
				if err := os.WriteFile(filepath.Join(dir, file), value, 0); err != nil {
					return nil, err
				}
			}
		}
	}
	return cgroups, nil
}

// processShares is what one process weighs beside a cgroup (Linux, kernel/sched: the default weight of a cgroup).
const processShares = 1024

// weigh gives the laboratory as much CPU time as one process for each machine would have. Otherwise a whole cluster has
// that of one process, and its time-outs pass where others compile.
func weigh(top string) error {
	entries, err := os.ReadDir(top)
	if err != nil {
		return err
	}
	machines := 0
	for _, e := range entries {
		if e.IsDir() {
			machines++
		}
	}
	return os.WriteFile(filepath.Join(top, "cpu.shares"), []byte(strconv.Itoa(processShares*machines)), 0)
}

// cgroupTimeout is how long cgroups may take to be empty once their processes were killed; it is milliseconds.
const cgroupTimeout = 10 * time.Second

// allMachines selects the cgroups of the whole laboratory.
const allMachines = ""

// removeCgroups removes the cgroups of a machine, including those of an earlier run.
func (l labName) removeCgroups(machine string) error {
	deadline := time.Now().Add(cgroupTimeout)
	for {
		err := l.tryRemoveCgroups(machine)
		if err == nil || !errors.Is(err, errBusy) || time.Now().After(deadline) {
			return err
		}
		time.Sleep(pollPause)
	}
}

// errBusy is what a cgroup with processes in it answers.
var errBusy = errors.New("in use")

func (l labName) tryRemoveCgroups(machine string) error {
	errs := []error{thaw(l.freezer(machine))}
	for _, dir := range slices.Backward(l.leftCgroups(machine)) { // what is inside comes after what it is in
		if err := os.Remove(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, fmt.Errorf("remove cgroup: %w: %w", errBusy, err))
		}
	}
	return errors.Join(errs...)
}

// freezer returns the cgroup of a machine in the freezer hierarchy.
func (l labName) freezer(machine string) string {
	return filepath.Join(cgroupRoot, "freezer", l.cgroupTop(), machine)
}

// thaw thaws a cgroup of the freezer hierarchy and all cgroups below it. runc leaves a cgroup frozen if runc is killed
// while it starts a container, and a frozen process of cgroup v1 does not act on SIGKILL (Linux, kernel/cgroup/legacy_freezer.c).
func thaw(top string) error {
	return filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Name() == "freezer.state" {
			err = os.WriteFile(path, []byte("THAWED"), 0)
		}
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENODEV) {
			return nil // the cgroup was removed meanwhile
		}
		return err
	})
}

// thawDuring thaws top repeatedly until wait returns, because runc can freeze a cgroup until runc itself has ended.
func thawDuring(top string, wait func() error) error {
	done := make(chan error, 1)
	go func() { done <- wait() }()
	for {
		failure := thaw(top)
		select {
		case err := <-done:
			return errors.Join(err, failure)
		case <-time.After(pollPause):
		}
	}
}

// leftCgroups lists the existing cgroups of a machine.
func (l labName) leftCgroups(machine string) []string {
	tops, _ := filepath.Glob(filepath.Join(cgroupRoot, "*", l.cgroupTop(), machine))
	var found []string
	for _, top := range tops {
		filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error { //nolint:errcheck // what went meanwhile is not left
			if err == nil && d.IsDir() {
				found = append(found, path)
			}
			return nil
		})
	}
	return found
}
