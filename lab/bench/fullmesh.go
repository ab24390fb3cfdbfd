//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

var (
	fullMeshSizes    = []int{10, 40, 100, 200}
	fullMeshVariants = []string{meshd, nebula}
)

const (
	// fullMeshTimeout is how long all pairs may take to pass a datagram.
	fullMeshTimeout = 4 * time.Minute
	// These times are multiples of options.duration.
	meshSettlingFactor = 60
	meshIdleFactor     = 40
	meshEventFactor    = 12
)

// meshACL is the ACL whose first installation is measured.
const meshACL = "allow from any to any udp 7000\nallow from any to any icmp\ndeny from any to any\n"

// meshUsage is the CPU time of some gateways, and what they have sent on their uplinks.
type meshUsage struct {
	cpu   float64 // in seconds
	bytes float64
}

// plus returns u + factor × other.
func (u meshUsage) plus(factor float64, other meshUsage) meshUsage {
	return meshUsage{u.cpu + factor*other.cpu, u.bytes + factor*other.bytes}
}

// meshCost is a row of the section mesh.
type meshCost struct {
	variant   string
	size      int
	start     time.Duration
	startCPU  time.Duration // of all gateways
	pairsLeft int           // If pairs are left, nothing else is measured.
	alarms    int           // how often a gateway has reported a peer as down

	idle      meshUsage // of one gateway, in a second
	heap      float64   // MiB
	join, acl meshUsage // of one gateway that has not caused the event, above the idle usage; only for meshd
}

// measureFullMesh runs each variant once for each size, because a large mesh takes minutes.
func measureFullMesh(ctx context.Context, o options, p programs, out io.Writer) (string, error) {
	var table strings.Builder
	table.WriteString("\nOne run for each row:\n\n" +
		"| gateways | variant | start, s | start, CPU s of all | pairs left | false alarms | idle, CPU ms a minute | idle, B/s " +
		"| heap, MiB | join, CPU ms | ACL change, kB |\n|---:|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|\n")
	for _, size := range o.gateways {
		for _, variant := range o.chosenOf(fullMeshVariants) {
			c := meshCost{variant: variant, size: size}
			if err := c.measure(ctx, p, o.duration); err != nil {
				return "", fmt.Errorf("%d gateways of %s: %w", size, variant, err)
			}
			fmt.Fprint(out, c.row())
			table.WriteString(c.row())
		}
	}
	return table.String(), nil
}

func (c *meshCost) row() string {
	cell := func(measured bool, value float64) string {
		if !measured {
			return "–"
		}
		return fmt.Sprintf("%.0f", value)
	}
	converged := c.pairsLeft == 0
	ours := c.variant == meshd
	cells := []string{
		fmt.Sprint(c.size), c.variant, fmt.Sprintf("%.1f", c.start.Seconds()), fmt.Sprintf("%.1f", c.startCPU.Seconds()),
		fmt.Sprint(c.pairsLeft), cell(ours, float64(c.alarms)),
		cell(converged, c.idle.cpu*60e3), cell(converged, c.idle.bytes), cell(converged, c.heap),
		cell(converged && ours, c.join.cpu*1e3), cell(converged && ours, c.acl.bytes/1e3),
	}
	return "| " + strings.Join(cells, " | ") + " |\n"
}

func (c *meshCost) measure(ctx context.Context, p programs, unit time.Duration) (err error) {
	m, err := openFullMesh(ctx, c.variant, c.size, p)
	defer func() { err = errors.Join(err, m.close()) }()
	if err != nil {
		return err
	}
	defer func() {
		for _, process := range m.processes {
			c.alarms += strings.Count(process.Log(), "peer does not answer")
		}
	}()
	if err := c.measureStart(ctx, m); err != nil || c.pairsLeft > 0 {
		return err
	}
	if err := sleep.For(ctx, meshSettlingFactor*unit); err != nil {
		return err
	}
	window := meshIdleFactor * unit
	used, err := c.costOf(ctx, m, window, func() error { return nil })
	if err != nil {
		return err
	}
	c.idle = meshUsage{}.plus(1/window.Seconds(), used)
	for _, process := range m.processes {
		kB, err := procNumber(process.Pid(), "status", "RssAnon:", 0)
		if err != nil {
			return err
		}
		c.heap += kB / 1024 / float64(c.size)
	}
	if c.variant != meshd {
		return nil
	}
	if c.join, err = c.costOf(ctx, m, meshEventFactor*unit, func() error { return m.join(ctx) }); err != nil {
		return err
	}
	c.acl, err = c.costOf(ctx, m, meshEventFactor*unit, func() error { return m.setACL(ctx) })
	return err
}

func (c *meshCost) measureStart(ctx context.Context, m *fullMesh) error {
	seed, err := m.cpu() // The seed has enrolled the other gateways.
	if err != nil {
		return err
	}
	began := time.Now()
	if err := m.startUpTo(ctx, c.size); err != nil {
		return err
	}
	if c.pairsLeft, err = m.carry(ctx, 0, fullMeshTimeout); err != nil {
		return err
	}
	c.start = time.Since(began)
	all, err := m.cpu()
	c.startCPU = -seed[0]
	for _, cpu := range all {
		c.startCPU += cpu
	}
	return err
}

// costOf causes an event, and returns the usage of one gateway until the event is over and window has passed, less
// the idle usage.
func (c *meshCost) costOf(ctx context.Context, m *fullMesh, window time.Duration, event func() error) (meshUsage, error) {
	began := time.Now()
	before, err := m.meanUsage(c.size)
	if err != nil {
		return before, err
	}
	if err := event(); err != nil {
		return before, err
	}
	if err := sleep.For(ctx, window-time.Since(began)); err != nil {
		return before, err
	}
	after, err := m.meanUsage(c.size)
	return after.plus(-1, before).plus(-time.Since(began).Seconds(), c.idle), err
}

// meanUsage returns the mean usage of the gateways below size, without the seed.
func (m *fullMesh) meanUsage(size int) (mean meshUsage, _ error) {
	cpu, err := m.cpu()
	if err != nil {
		return mean, err
	}
	for g := 1; g < size; g++ {
		const sentBytes = 8 // the column in /proc/net/dev
		bytes, err := procNumber(m.processes[g].Pid(), "net/dev", "eth0:", sentBytes)
		if err != nil {
			return mean, err
		}
		mean = mean.plus(1/float64(size-1), meshUsage{cpu[g].Seconds(), bytes})
	}
	return mean, nil
}

// join adds a gateway, and returns when it has exchanged datagrams with all others.
func (m *fullMesh) join(ctx context.Context) error {
	g := hubPeer(len(m.processes))
	if err := m.enrol(ctx, g); err != nil {
		return err
	}
	if err := m.startUpTo(ctx, int(g)+1); err != nil {
		return err
	}
	left, err := m.carry(ctx, g, fullMeshTimeout)
	if err == nil && left > 0 {
		return fmt.Errorf("%d pairs with the new gateway pass no datagram", left)
	}
	return err
}

// setACL returns when the gateways have installed meshACL.
func (m *fullMesh) setACL(ctx context.Context) error {
	if err := m.world.Host(near).WriteFile("acl", []byte(meshACL), 0o600); err != nil {
		return err
	}
	_, err := m.lab.Meshd(ctx, near, "policy", "set", "acl", "--yes")
	return err
}

// procNumber returns a number from a file of a process in /proc: the field with an index after a label.
func procNumber(pid int, file, label string, index int) (number float64, _ error) {
	path := fmt.Sprintf("/proc/%d/%s", pid, file)
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), label)
	fields := strings.Fields(rest)
	if len(fields) <= index {
		return 0, fmt.Errorf("%s has no field %d after %q", path, index, label)
	}
	_, err = fmt.Sscan(fields[index], &number)
	return number, err
}
