package core

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/meshdb"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/failover"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Open starts the gateway that Init or Join created, and returns when the gateway is ready to talk to peers. Open
// waits neither for a peer to answer, nor for the renewal of a certificate that has expired. ctx
// bounds Open alone.
//
// If Open fails, it leaves the host as CloseToRestart does, so that no packet of the mesh leaves through an uplink.
//
// The errors are ErrNoState, ErrStateInUse, ErrStateCorrupt, ErrStateExposed, a *GrantError for a route that is not
// granted, ErrUnsupported, an error of the socket (syscall.EADDRINUSE for a port in use), and os.ErrPermission without
// the rights to create a TUN device.
func Open(ctx context.Context, cfg Config) (*Mesh, error) { return openOn(ctx, cfg, fullPlatform{}) }

// OpenWithoutTUN is Open for DeviceNetstack and DeviceNone. A program that does not call Open links neither nftables nor netlink.
func OpenWithoutTUN(ctx context.Context, cfg Config) (*Mesh, error) {
	if cfg.Device == DeviceTUN {
		closeFiles(cfg.Takeover)
		return nil, fmt.Errorf("device tun needs overlay.Open: %w", ErrUnsupported)
	}
	return openOn(ctx, cfg, rootlessPlatform{})
}

func openOn(ctx context.Context, cfg Config, p platform) (*Mesh, error) {
	defer closeFiles(cfg.Takeover)
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	unlock, err := cfg.Store.Lock()
	if err != nil {
		return nil, err
	}
	m := newMesh(ctx, cfg)
	m.platform = p
	m.unlock = unlock
	began := time.Now()
	if err := m.open(ctx); err != nil {
		m.fds.Close()
		return nil, errors.Join(err, unlock())
	}
	m.control.Started(time.Since(began))
	m.start()
	return m, nil
}

func newMesh(ctx context.Context, cfg Config) *Mesh {
	control := budget.New()
	m := &Mesh{
		cfg:      cfg,
		hooks:    simhook.FromContext(ctx),
		started:  cfg.Now(),
		stopped:  make(chan struct{}),
		finished: make(chan struct{}),
		lans:     new(router.LANs),
		control:  control,
	}
	m.activity = loop.NewActivity(control.Slack, func() int { return m.registry.Size() }) // Only the loops call it.
	m.trust = Trust{m}
	m.settings.Store(new(SettingsOf(m.cfg)))
	m.reconfiguring = make(chan struct{}, 1)
	m.unrouted = leaves.NewUnrouted()
	m.recordStale = loop.NewTrigger()
	m.hostChanged = loop.NewTrigger()
	m.certificateDue = loop.NewTrigger()
	_, _ = rand.Read(m.boot[:]) // never fails (crypto/rand)
	return m
}

// open builds the components and applies the first state. When open returns, the device runs, but the loops of the
// components have not started. The store is read before the host is configured, so that a bad state does not disturb
// a kernel interface that still forwards.
func (m *Mesh) open(ctx context.Context) error {
	last, err := m.load()
	if err != nil {
		return err
	}
	// In a takeover, the previous process has left its interface and sockets to this process; see CloseForTakeover.
	m.fds, err = openDescriptors(m.cfg)
	if err != nil {
		return err
	}
	previous := m.loadTakeover()
	m.platform.cleanupLastRun(m)

	var undo rollback
	configured := make(chan struct{}) // a TUN device forwards nothing until the peers and the ACL are in place
	if err := m.openDatapath(ctx, configured, &undo); err != nil {
		return undo.run(err)
	}
	m.buildServices(last)
	if err := m.applyFirstState(ctx, previous); err != nil {
		return undo.run(err)
	}
	m.fds.DropUnused() // closes the inherited descriptors that no component has asked for
	close(configured)
	return nil
}

// rollback holds the functions that undo the completed steps of open.
type rollback []func() error

func (r *rollback) add(undo func() error) {
	*r = append(*r, undo)
}

// run undoes the steps in reverse order, and joins their errors to err.
func (r *rollback) run(err error) error {
	for _, undo := range slices.Backward(*r) {
		err = errors.Join(err, undo())
	}
	return err
}

// applyFirstState restores the stored state, publishes the first record, and configures the device and the host.
// previous is nil unless this process takes over from another process.
func (m *Mesh) applyFirstState(ctx context.Context, previous *takeoverState) error {
	m.warnOfDamage(state.Cache, state.Replicated, state.Local)
	m.report.Acknowledge(m.cfg.Acknowledged)
	m.membership.NoteEphemeral()
	if err := m.acl.SetLocal(m.cfg.ACL); err != nil {
		return err
	}
	if previous != nil {
		m.resume(previous)
	}

	// The first record must have a certificate that peers accept, so an issuer may replace its own certificate first.
	if err := m.membership.Resume(); err != nil {
		return err
	}
	// After a takeover, the first record must not withdraw the exit offer and the routes of routing daemons.
	m.reconciler.Learn()
	if err := m.publisher.PublishFirst(); err != nil {
		return err
	}
	if m.hooks.Opened != nil {
		m.hooks.Opened(simulatorView{m})
	}
	m.registry.Restore() // passes the stored records of the peers to the components
	m.db.Pins.Limit(m.cfg.PolicySigners, m.cfg.Strict, m.db.Signers.Own().HasDocument(), m.registry)
	m.acl.AcceptJoinPolicy()
	// Save only if necessary, because each write delays the next write, which stores the first peers.
	if m.registry.ExpiredWhileOff() {
		m.saver.Dirty.Fire()
	}
	m.publisher.CheckMembership() // the stored state may show that this gateway was revoked or replaced
	if err := m.reconciler.ApplyFirst(ctx); err != nil {
		return err
	}
	if previous != nil {
		wgdev.Resume(m.device, previous.Idle) // prepares for the handshakes that the peers start when they see the restart
	}
	return nil
}

// lastRun is stored state for the components that are built after the host.
type lastRun struct {
	sequence *state.Sequence  // the sequence numbers of this gateway's records
	exports  announce.Exports // the grants that the gateway announces by default
	record   *record.Record   // this gateway's own; may be nil
	drained  bool             // see Mesh.SetDrained
}

// load reads the store and checks the configured routes against the certificate.
func (m *Mesh) load() (last lastRun, err error) {
	m.self, err = state.Load(m.cfg.Store, m.cfg.Now)
	if err != nil {
		return last, err
	}
	if m.self.Certificate().Leaf && m.cfg.Device == DeviceTUN {
		return last, inputerr.LeafDevice.Errorf(
			"a leaf has no TUN interface; use the device netstack, or a ticket that makes no leaves: %w", ErrUnsupported)
	}
	store := m.self.Store
	m.report = telemetry.New(m.cfg.Logger.With("gateway", m.self.Certificate().Gateway), m.cfg.Now, store)
	m.db, err = meshdb.Open(m.self, m.report, m.hooks.Records, events{m})
	if err != nil {
		return last, err
	}
	m.registry = m.db.Registry
	// Dirty asks for a write that must survive a crash. Stale asks for a rate-limited write, which a crash may lose.
	m.saver = state.Saver{
		Dirty: m.self.Unsaved(),
		Stale: loop.NewTrigger(),
		Save:  func() error { return cmp.Or(m.save(), m.self.Checkpoint()) },
		Pause: func() time.Duration { return loop.Stretch(state.SavePause, m.registry.Size()) + 2*m.control.Slack() },
		Report: func(err error) {
			const warning = "records are not stored; after a restart this gateway may not find its peers, " +
				"or miss a revocation or the newest ACL"
			m.report.WarnIf(check.Save, warning, err)
		},
	}
	if err := announce.CheckGranted(m.self, m.cfg.Routes); err != nil {
		return last, err
	}
	last.sequence, err = m.self.OpenSequence()
	if err != nil {
		return last, err
	}
	last.record = m.registry.LastOwn()
	last.exports, err = announce.LoadExports(m.self, m.cfg.Strict, last.record)
	if err != nil {
		return last, err
	}
	logUpgrade(m.report.Log, m.self, m.registry.LastOwn())
	last.drained, err = failover.LoadDrained(m.self)
	return last, err
}
