package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/acl"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/enrol"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/diagnose"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/measure"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/overview"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wanemu"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/health"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/meshdb"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/psk"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/replicas"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/replicate"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/shaping"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/teardown"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/connsync"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/failover"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/introduce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/uplink"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Mesh is a running gateway: this site's end of the network of all sites. All
// its methods are safe for concurrent use.
type Mesh struct {
	cfg      Config         // with the defaults filled in
	hooks    *simhook.Hooks // the simulator's hooks; outside a simulation, their fields are zero
	boot     trust.BootID   // random for each run, so that peers can detect a restart
	started  time.Time
	platform platform        // reaches the code that configures the kernel
	datapath router.Datapath // the WireGuard implementation that Open has chosen
	trust    Trust

	settings      atomic.Pointer[Settings] // replaces these fields of cfg; never nil
	reconfiguring chan struct{}            // a lock that a context can interrupt; only its holder may replace settings

	// The components (docs/dev/architecture.md). open*.go build them; wiring.go passes their events on.
	self            *state.Identity        // this gateway's keys, certificate and store
	report          *telemetry.Reporter    // the log, the events, the warnings and the counters
	db              *meshdb.DB             // the records, revocations, signer lists and ACL
	registry        *peers.Registry        // db.Registry, the verified records of all members
	saver           state.Saver            // writes changed state to the store in the background
	activity        *loop.Activity         // knows whether the gateway is idle, so that polling loops can slow down
	control         *budget.Budget         // the budget of the control traffic, which follows the delay of the uplink and the CPU
	port            *link.Port             // the UDP port, which WireGuard, probes, gossip and streams share
	prober          *path.Prober           // validates the paths to each peer, and chooses one
	peers           *peers.Table           // the endpoint and the liveness of each peer
	streams         *stream.Transport      // QUIC streams to the peers
	gossip          *gossip.Gossip         // broadcasts to all gateways
	api             *peerapi.API           // RPC between gateways
	membership      *membership.Service    // issues, renews and revokes certificates
	enrol           *enrol.Server          // redeems the tickets of joining gateways
	lans            *router.LANs           // the state of this gateway's LANs
	host            router.Host            // the host's addresses, routes and firewall
	device          wgdev.Device           // the WireGuard device
	discovery       *discovery.Service     // finds the endpoints of this gateway and of its peers
	uplinks         *uplink.Failover       // fails over between the host's uplinks
	publisher       *announce.Publisher    // signs and publishes this gateway's record
	site            *failover.Site         // fails over between the gateways of this site
	introducer      *introduce.Introducer  // makes first contact with seeds and unreachable peers
	antiEntropy     *replicate.AntiEntropy // compares records with a peer, and fetches the missing records
	broadcaster     *replicate.Broadcaster // spreads new records and revocations by gossip
	leaves          *leaves.Service        // opens and closes the sessions of leaves
	replicas        *replicas.Failover     // resets connections to a dead replica of a service, if another is up
	teardown        *teardown.Service      // ends the connections with members whose run has ended
	unrouted        leaves.Unrouted        // the destinations of packets for which the device has no peer
	reconciler      *reconcile.Reconciler  // computes peers, routes and rules, and applies them to the device and the host
	acl             *acl.Service           // signs, fetches and evaluates the ACL
	connsync        *connsync.Service      // copies conntrack entries between the gateways of this site
	names           *names.Service         // DNS
	recordStale     loop.Trigger           // wakes the publisher
	hostChanged     loop.Trigger           // for DNS.HostChanged
	psk             *psk.Service           // agrees on post-quantum preshared keys with the peers
	egress          *egress.Sender         // the send queues and their rate limits
	shaping         *shaping.Service       // sets the rate limits
	health          *health.Monitor        // detects tunnels that fail although probes pass
	wanemu          *wanemu.Service        // emulates WAN latency and loss
	measure         *measure.Service       // pings and the latency matrix
	overview        *overview.Service      // shares findings within the organisation
	diagnose        *diagnose.Service      // checks the host, and traces flows
	hostConnections hostConnections        // nil without a TUN device
	certificateDue  loop.Trigger           // makes upkeep check this gateway's certificate at once

	// The fields for the end of a run. Close calls stop, and finish runs when the last loop has returned.
	stop         context.CancelFunc // ends the loops of all components
	willRestart  atomic.Bool        // the gateway will start again, so the host keeps the unreachable routes
	handOverOnce sync.Once          // hands the conntrack entries to the other gateways of the site
	hasSuccessor atomic.Bool        // the next process takes over the interface and the host's configuration
	fds          *fdset.Set         // the descriptors for such a takeover; nil without a TUN device
	overloads    atomic.Uint64      // counts overloads of the UDP port, on which the netstack shrinks its receive windows
	unlock       func() error       // releases the lock of the store
	stopOnce     sync.Once          // sets err and closes stopped
	finished     chan struct{}      // closed when the goroutines have ended; later than stopped only in a simulated crash
	stopped      chan struct{}      // closed when the mesh has ended
	err          error              // why the mesh has ended; valid once stopped is closed
}

// Close stops the gateway, waits for its goroutines and restores the host.
// Close may be called more than once; every call returns the same error.
//
// With DeviceNetstack it first closes the program's sockets, and waits until the peers have acknowledged
// what was written to them. After 5 s without progress it returns ErrUndelivered; see also Shutdown.
func (m *Mesh) Close() error {
	undelivered := m.drain()
	// The other gateways of the site get the conntrack entries, so that established connections survive the failover.
	m.handOverOnce.Do(func() { m.connsync.HandOver(context.Background()) })
	m.stop()
	<-m.finished
	return cmp.Or(m.err, undelivered)
}

// CloseToRestart is Close for a gateway that will start again. It restores the host, except that packets from this host
// and its LANs to the other sites are answered with "unreachable". These packets would otherwise follow the default route
// unencrypted. A reboot removes the unreachable routes, and so does Close of the next run.
//
// A mesh that ends because of an error leaves the host in the same state. Without DeviceTUN, CloseToRestart is Close.
func (m *Mesh) CloseToRestart() error {
	m.willRestart.Store(true)
	return m.Close()
}

// Wait blocks until the mesh has ended and returns why: ErrClosed after Close,
// else the first fatal error of a component.
func (m *Mesh) Wait() error {
	<-m.stopped
	return cmp.Or(m.err, ErrClosed)
}

// Done is closed when the mesh has ended.
func (m *Mesh) Done() <-chan struct{} { return m.stopped }

// Resolve returns the gateways that a name refers to. The name is that of a gateway, the ID of a gateway, or that of a
// site, which may have several gateways. Resolve returns ErrUnknownGateway if no gateway matches.
func (m *Mesh) Resolve(name string) ([]GatewayID, error) { return m.registry.Resolve(name) }

// start runs the loops of all components in one group. The first error ends all loops.
func (m *Mesh) start() {
	ctx, stop := context.WithCancel(context.Background())
	m.stop = stop
	group, ctx := errgroup.WithContext(ctx)
	for _, task := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"port", m.port.Run},
		{"paths", m.prober.Run},
		{"overload", m.watchOverload},
		{"streams", m.streams.Run},
		{"gossip", m.gossip.Run},
		{"host", m.host.Run},
		{"device", m.watchDevice},
		{"reconcile", m.reconciler.Run},
		{"publish", m.publisher.Run},
		{"save", m.saver.Run},
		{"save audit log", m.saveAuditLog},
		{"anti-entropy", m.antiEntropy.Run},
		{"state repair", m.repairState},
		{"leaves", m.leaves.Run},
		{"replica failover", m.replicas.Run},
		{"teardown", m.teardown.Run},
		{"host connections", m.runHostConnections},
		{"dns", m.discovery.RunDNS},
		{"dns forwarding", m.names.RunPipelines},
		{"dns checks", m.names.RunChecks},
		{"introduce", m.introducer.Run},
		{"discovery", m.discovery.Run},
		{"port mapping", m.discovery.RunPortMapping},
		{"suspend", m.discovery.RunSuspendWatch},
		{"one-way paths", m.introducer.RunOneWay},
		{"renewal after expiry", m.introducer.RunRenewal},
		{"tls listener", m.introducer.RunTLSListener},
		{"introduce over tls", m.introducer.RunTLS},
		{"uplink failover", m.uplinks.Run},
		{"handover", m.site.Run},
		{"route export", m.site.RunExport},
		{"failure reports", m.site.ReportFailures},
		{"memberlist join", m.broadcaster.Run},
		{"acknowledgements", m.broadcaster.RunAcknowledgements},
		{"deferred records", m.registry.Run},
		{"shaping", m.shaping.Run},
		{"impairments", m.wanemu.Run},
		{"ledger replication", m.membership.Run},
		{"acl", m.acl.Run},
		{"organisation file", m.acl.RunChanges},
		{"acl counters", m.acl.RunCounters},
		{"conntrack sync", m.connsync.Run},
		{"preshared keys", m.psk.Run},
		{"shared findings", m.overview.Run},
		{"session health", m.health.Run},
		{"unfinished recovery", m.membership.RunRecovery},
		{"rotate", m.membership.AwaitRotation},
		{"renewal", m.membership.RunRenewal},
		{"upkeep", m.upkeep},
	} {
		group.Go(func() error {
			if err := task.run(ctx); err != nil && ctx.Err() == nil {
				return fmt.Errorf("%s: %w", task.name, err)
			}
			return nil
		})
	}
	// This goroutine ends after the last loop. Close and Wait wait for its call of finish.
	go func() {
		err := group.Wait()
		stop()
		m.finish(err)
	}()
}

// save stores the state that changes in the background. It returns the first error.
func (m *Mesh) save() error {
	m.self.UpdateInventory()
	return cmp.Or(m.self.Flush(), m.registry.Save(), m.peers.Save(), m.self.SaveTime())
}

// saveAuditLog stores the audit log until ctx ends.
func (m *Mesh) saveAuditLog(ctx context.Context) error {
	saver := m.report.AuditSaver()
	saver.Pause = m.saver.Pause // a large or overloaded mesh has many events
	return saver.Run(ctx)
}

// finish saves the state, undoes Open in reverse order and wakes Wait. cause is the error that has ended the loops,
// or nil after Close.
func (m *Mesh) finish(cause error) {
	errs := []error{cause}
	if cause != nil {
		m.willRestart.Store(true) // after an error, a service manager restarts the gateway
	}
	if err := errors.Join(m.save(), m.report.AuditSaver().Save()); err != nil {
		errs = append(errs, fmt.Errorf("save state: %w", err))
	}
	// Gossip has stopped, so Notify sends the last records straight to the live peers.
	const noPause = 0 // between the repetitions of such a notice
	// After a key rotation, the peers get the record with the new keys before the next run starts.
	if next := m.membership.NextRecord(); next != nil {
		m.site.Notify(next, noPause)
	}
	// An ephemeral member that will not restart tells its peers that it has left.
	if m.self.Certificate().Ephemeral && !m.willRestart.Load() {
		left, err := m.publisher.LeftRecord()
		m.report.WarnIf(check.Leave, "peers drop this gateway only when its certificate expires", err)
		if err == nil {
			m.site.Notify(left, noPause)
		}
	}
	// An ephemeral member that was revoked or replaced discards its identity, so that the next start joins again.
	if m.self.Certificate().Ephemeral && m.publisher.Excluded() {
		errs = append(errs, m.self.Forget())
	}
	takeover := cause == nil && m.hasSuccessor.Load()
	errs = append(errs, m.closeDataPath(takeover), m.unlock())
	m.report.Close()
	m.markStopped(errors.Join(errs...))
	close(m.finished)
}

// markStopped records why the mesh has ended, and wakes Wait. Only the first call has an effect.
func (m *Mesh) markStopped(cause error) {
	m.stopOnce.Do(func() {
		m.err = cause
		close(m.stopped)
	})
}

// closeDataPath closes the device, the host and the port. takeover says that the next process continues with this
// interface (see CloseForTakeover). closeDataPath then leaves the interface, the host's configuration and the sockets in
// the kernel, unless the state for the next process cannot be saved.
func (m *Mesh) closeDataPath(takeover bool) error {
	m.diagnose.Close()
	var err error
	if takeover {
		err = m.saveTakeover()
	}
	if !takeover || err != nil {
		m.fds.Close()
		defer m.fds.Close() // a device that closes reopens the UDP sockets, which adds them again
		return errors.Join(err, m.device.Close(), m.host.Close(m.willRestart.Load()), m.port.Close())
	}
	if kernel, ok := m.device.(wgdev.KernelDevice); ok {
		kernel.KeepInterface()
	}
	return errors.Join(m.device.Close(), m.host.Detach(), m.port.Close())
}

// watchOverload keeps the warning about an overload current, until ctx ends.
func (m *Mesh) watchOverload(ctx context.Context) error {
	m.control.Watch(ctx, func(text string) { m.report.Warn(check.Overloaded, text) })
	return nil
}

// watchDevice ends the mesh if the device ends, as when another process deletes the interface.
func (m *Mesh) watchDevice(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-m.device.Done():
		return cmp.Or(m.device.Err(), wgdev.ErrClosed)
	}
}
