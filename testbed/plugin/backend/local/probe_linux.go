package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/testbed/container"
)

// watchReadiness runs a container's readiness probe until ctx ends. The defaults are those of Kubernetes.
func (p *pod) watchReadiness(ctx context.Context, c *podContainer, running *container.Container) {
	settings := c.ReadinessProbe
	seconds := func(n uint16) time.Duration { return time.Duration(n) * time.Second }
	// thresholds has, for each result, how many such results in a row change the readiness.
	thresholds := map[bool]uint16{true: cmp.Or(settings.SuccessThreshold, 1), false: cmp.Or(settings.FailureThreshold, 3)}
	var ready bool
	var contrary uint16 // results in a row that contradict ready
	for pause := seconds(settings.InitialDelaySeconds); sleep.For(ctx, pause) == nil; {
		limited, cancel := context.WithTimeout(ctx, seconds(cmp.Or(settings.TimeoutSeconds, 1)))
		passed := p.probe(limited, c, running) == nil
		cancel()
		contrary++
		if passed != ready && contrary >= thresholds[passed] {
			ready = passed
			p.state.change(func() { c.ready = ready })
		}
		if passed == ready {
			contrary = 0
		}
		pause = seconds(cmp.Or(settings.PeriodSeconds, 10))
		if !ready && !passed { // a kubelet also probes an unready container between the periods
			pause = time.Second / 2
		}
	}
}

// probe runs the readiness probe once, and returns nil if the probe passes. A probe has one of exec, tcpSocket and httpGet.
func (p *pod) probe(ctx context.Context, c *podContainer, running *container.Container) error {
	settings := c.ReadinessProbe
	if settings.Exec != nil {
		command := slices.Clone(settings.Exec.Command)
		for i, word := range command {
			command[i] = expand(word, p.variables(c.containerSpec))
		}
		code, err := running.Exec(ctx, command, container.Stdio{})
		if code != 0 {
			return fmt.Errorf("exit code %d", code)
		}
		return err
	}
	if settings.TCPSocket != nil {
		conn, err := p.dial(ctx, p.fixed.Status.PodIP, c.port(settings.TCPSocket.Port))
		if err != nil {
			return err
		}
		return conn.Close()
	}
	port := c.port(settings.HTTPGet.Port)
	address := fmt.Sprintf("http://%s:%d/%s", p.fixed.Status.PodIP, port, strings.TrimPrefix(settings.HTTPGet.Path, "/"))
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return err
	}
	transport := http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
		return p.dial(ctx, p.fixed.Status.PodIP, port)
	}}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= http.StatusBadRequest {
		return errors.New(response.Status)
	}
	return nil
}

// dial connects to the pod from its own network namespace.
func (p *pod) dial(ctx context.Context, address netip.Addr, port uint16) (conn net.Conn, _ error) {
	err := container.OnThread(func() (err error) {
		conn, err = new(net.Dialer).DialTCP(ctx, "tcp4", netip.AddrPort{}, netip.AddrPortFrom(address, port))
		return err
	}, p.namespace)
	return conn, err
}
