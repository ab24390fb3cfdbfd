package meshlab

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// Fault is a failure that is injected while the hosts of the sites "a" and "b" exchange traffic.
type Fault struct {
	Name  string
	Sites []Site
	// Goal is the longest acceptable interruption of that traffic.
	Goal time.Duration
	// Outage is for how long nothing can pass, whatever the gateways do.
	Outage time.Duration

	target func(context.Context, *Internet) (host string, err error) // nil: the gateway of b
	inject func(ctx context.Context, w *Internet, host string) error
}

// suspendTime is longer than peers take to declare a gateway down.
const suspendTime = 10 * time.Second

// Faults returns all faults.
func Faults() []Fault {
	a := Site{Name: "a"}
	pair := []Site{a, {Name: "b", Pair: true}}
	behindNAT := []Site{a, {Name: "b", NATs: Kinds(natbox.Options{Ports: natbox.ChangePorts})}}
	activeGateway := func(ctx context.Context, w *Internet) (string, error) { return w.ActiveGateway(ctx, "b") }
	kill := func(_ context.Context, w *Internet, host string) error { return w.Kill(host) }
	shell := func(commands string) func(context.Context, *Internet, string) error {
		return func(ctx context.Context, w *Internet, host string) error { return w.Shell(ctx, host, commands) }
	}
	return []Fault{
		{
			Name: "relay killed", Goal: time.Second, inject: kill,
			Sites:  []Site{{Name: "one"}, {Name: "two", Relays: true}, {Name: "a", NATs: Symmetric}, {Name: "b", NATs: Symmetric}},
			target: func(ctx context.Context, w *Internet) (string, error) { return w.Relay(ctx, "a", "b") },
		},
		{
			Name: "gateway of a pair killed", Goal: time.Second, Sites: pair, target: activeGateway,
			inject: func(ctx context.Context, w *Internet, host string) error {
				return errors.Join(w.Shell(ctx, host, "ip link set wan0 down; ip link set lan0 down"), w.Kill(host))
			},
		},
		{Name: "LAN side dead", Goal: 3 * time.Second, Sites: pair, target: activeGateway, inject: shell("ip link set lan0 down")},
		{
			Name: "uplink address changed", Goal: 3 * time.Second, Sites: []Site{a, {Name: "b"}},
			inject: shell("ip address del 203.0.113.2/24 dev wan0; ip address add 203.0.113.222/24 dev wan0"),
		},
		{
			Name: "first of two uplinks silent", Goal: 3 * time.Second, Sites: []Site{a, {Name: "b", NATs: Home, Backup: true}},
			inject: func(ctx context.Context, w *Internet, _ string) error {
				return w.world.Host("b-nat0").SetLink(ctx, "wan0", netlab.Cut, netlab.Cut)
			},
		},
		{Name: "resumed behind a NAT that forgot", Goal: 3 * time.Second, Outage: suspendTime, Sites: behindNAT, inject: suspend},
	}
}

func suspend(ctx context.Context, w *Internet, host string) error {
	if err := w.Process(host).Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	err := sleep.For(ctx, suspendTime)
	w.world.Host("b-nat0").RestartNAT()
	return errors.Join(err, w.Process(host).Signal(syscall.SIGCONT))
}

// Relay is the gateway through which one site reaches another.
func (w *Internet) Relay(ctx context.Context, from, to string) (string, error) {
	peer, err := w.Peer(ctx, from, to)
	if err == nil && peer.Relay == "" {
		err = fmt.Errorf("%s reaches %s through no relay", from, to)
	}
	return peer.Relay, err
}

// Measure injects the fault into a connected mesh of f.Sites, up to a second after the time to settle. It returns the
// longest time without an echoed datagram. A TCP transfer that does not survive is an error.
func (f Fault) Measure(ctx context.Context, w *Internet, settle time.Duration) (gap time.Duration, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	transfer, err := w.world.StartCopy(ctx, netlab.CopyOptions{From: "a", To: "b", Rate: 100_000})
	if err != nil {
		return 0, err
	}
	defer func() {
		if err != nil {
			cancel()
		}
		_, broken := transfer.Finish()
		err = errors.Join(err, broken)
	}()
	host := "gw-b"
	if err = sleep.For(ctx, settle); err == nil && f.target != nil {
		host, err = f.target(ctx, w)
	}
	if err = errors.Join(err, sleep.For(ctx, rand.N(time.Second))); err != nil {
		return 0, err
	}
	pulse, err := w.world.StartPulse(ctx, "a", "b", 20*time.Millisecond)
	if err != nil {
		return 0, err
	}
	err = errors.Join(pulse.Await(ctx), f.inject(ctx, w, host), pulse.Await(ctx), transfer.Await(ctx, 100_000))
	return pulse.Stop().Gap - f.Outage, err
}
