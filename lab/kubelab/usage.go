//go:build linux

package kubelab

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Usage is what machines need of the one that they are on.
type Usage struct {
	CPU    time.Duration // user and system time since the machines were switched on
	Memory int64         // bytes that belong to processes now: neither files nor what the kernel keeps
}

// Usage is the sum over all machines with power; routers are none of them.
func (w *World) Usage() (Usage, error) {
	var sum Usage
	for _, h := range w.Hosts() {
		if !h.On() {
			continue
		}
		u, err := usage(h.box.spec.Cgroups)
		if err != nil {
			return Usage{}, fmt.Errorf("host %s: %w", h.Name(), err)
		}
		sum.CPU += u.CPU
		sum.Memory += u.Memory
	}
	return sum, nil
}

// usage reads version 1 cgroups, whose folders are given by the names of their hierarchies.
func usage(cgroups map[string]string) (Usage, error) {
	var u Usage
	for hierarchy, dir := range cgroups {
		controllers := strings.Split(hierarchy, ",")
		if slices.Contains(controllers, "cpuacct") {
			text, err := os.ReadFile(filepath.Join(dir, "cpuacct.usage"))
			if err != nil {
				return Usage{}, err
			}
			ns, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
			if err != nil {
				return Usage{}, err
			}
			u.CPU = time.Duration(ns)
		}
		if slices.Contains(controllers, "memory") {
			text, err := os.ReadFile(filepath.Join(dir, "memory.stat"))
			if err != nil {
				return Usage{}, err
			}
			if u.Memory, err = parseRSS(string(text)); err != nil {
				return Usage{}, err
			}
		}
	}
	return u, nil
}

// parseRSS reads total_rss of a memory.stat: anonymous memory of the cgroup and of those inside, in bytes.
func parseRSS(stat string) (int64, error) {
	for line := range strings.Lines(stat) {
		if value, ok := strings.CutPrefix(line, "total_rss "); ok {
			return strconv.ParseInt(strings.TrimSpace(value), 10, 64)
		}
	}
	return 0, fmt.Errorf("memory.stat: no total_rss")
}
