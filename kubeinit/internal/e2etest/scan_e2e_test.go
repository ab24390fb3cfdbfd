//go:build e2ekube

package e2etest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// exposureScan is a neighbour in the provider's LAN of each host, which tries TCP connections without pause. The neighbour uses
// the host as its router, and so also sends to addresses that exist only in the mesh.
//
// A scan of all ports would take the CPU from the cluster. Each scan therefore tries, at each IPv4 address of the host, the
// ports of Kubernetes and every port on which the host listens at that moment.
type exposureScan struct {
	exposed []netip.AddrPort // may answer, as may SSH at every address
	cancel  context.CancelFunc
	done    sync.WaitGroup

	mu       sync.Mutex // guards all below
	stage    string     // what the cluster is doing
	further  []netip.AddrPort
	scans    int
	answered map[netip.AddrPort]string // the stage of the first answer
	errs     []error
}

const sshPort = 22

// kubernetesPorts are tried although nothing listens, because a listener may come and go between two scans, and because a
// NodePort has no listener.
var kubernetesPorts = []uint16{2379, 2380, 6443, 10250, 10256, 30080}

// scanTime is how long one scan of a host waits for answers.
const scanTime = 500 * time.Millisecond

// startScan needs a laboratory with kubelab.Options.Outside, and at most one host in each LAN.
func (c *cluster) startScan(exposed ...netip.AddrPort) *exposureScan {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.t.Context())
	s := &exposureScan{exposed: exposed, cancel: cancel, answered: map[netip.AddrPort]string{}}
	c.t.Cleanup(s.stop)
	for _, h := range c.world.Hosts() {
		neighbour := c.world.StrangerBeside(h)
		if _, err := neighbour.Run(ctx, "ip", "route", "replace", "default", "via", h.Addr().String()); err != nil {
			c.t.Fatal(err)
		}
		s.done.Go(func() { // ends with stop
			for ctx.Err() == nil {
				s.scan(ctx, neighbour, h)
			}
		})
	}
	return s
}

func (s *exposureScan) stop() {
	s.cancel()
	s.done.Wait()
}

// enter names the stage for the answers that follow.
func (s *exposureScan) enter(stage string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stage = stage
}

// add makes all further scans also try a pod or a Service.
func (s *exposureScan) add(target netip.AddrPort) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.further, target) {
		s.further = append(s.further, target)
	}
}

func (s *exposureScan) scan(ctx context.Context, neighbour *netlab.Host, h *kubelab.Host) {
	ctx, cancel := context.WithTimeout(ctx, scanTime)
	defer cancel()
	targets, err := targetsOn(h)
	s.mu.Lock()
	s.errs = append(s.errs, err)
	if err == nil {
		s.scans++
	}
	targets = slices.DeleteFunc(append(targets, s.further...), func(target netip.AddrPort) bool {
		_, known := s.answered[target]
		return known
	})
	s.mu.Unlock()
	var dials sync.WaitGroup
	for _, target := range targets {
		dials.Go(func() { s.try(ctx, neighbour, target) })
	}
	dials.Wait()
	<-ctx.Done()
}

func (s *exposureScan) try(ctx context.Context, neighbour *netlab.Host, target netip.AddrPort) {
	conn, err := neighbour.Dial(ctx, "tcp", target.String())
	if err != nil {
		return
	}
	defer conn.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.answered[target] = s.stage
}

// targetsOn returns the addresses and ports of a host that a scan tries.
func targetsOn(h *kubelab.Host) (targets []netip.AddrPort, _ error) {
	addresses, addressErr := h.Addresses()
	ports, portErr := h.ListeningPorts()
	ports = append(ports, kubernetesPorts...)
	slices.Sort(ports)
	for _, port := range slices.Compact(ports) {
		for _, address := range addresses {
			targets = append(targets, netip.AddrPortFrom(address, port))
		}
	}
	return targets, errors.Join(addressErr, portErr)
}

// assertNothingExposed ends the scan. SSH and the exposed ports must have answered, which shows that the scan works.
func (c *cluster) assertNothingExposed(s *exposureScan) {
	c.t.Helper()
	s.stop()
	if err := errors.Join(s.errs...); err != nil {
		c.t.Error(err)
	}
	expected := slices.Clone(s.exposed)
	for _, h := range c.world.Hosts() {
		expected = append(expected, netip.AddrPortFrom(h.Addr(), sshPort))
	}
	for _, target := range expected {
		if _, found := s.answered[target]; !found {
			c.t.Errorf("the scan has not found %v", target)
		}
	}
	maps.DeleteFunc(s.answered, func(target netip.AddrPort, _ string) bool {
		return target.Port() == sshPort || slices.Contains(s.exposed, target)
	})
	for target, stage := range s.answered {
		c.t.Errorf("%v answers a neighbour, first in the stage %s", target, stage)
	}
	fmt.Printf("exposure: scans %d, unexpected answers %d\n", s.scans, len(s.answered)) // make e2e-kube repeats this line
}
