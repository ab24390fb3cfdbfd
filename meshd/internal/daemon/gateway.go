package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/dnsd"
	"github.com/planetmesh/planetmesh/meshd/internal/lancheck"
	"github.com/planetmesh/planetmesh/meshd/internal/proxy"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// gateway is an open mesh with its attachments and route sets. It is safe for concurrent use.
type gateway struct {
	mesh        *core.Mesh
	attachments *attach.Set        // runs the OpenVPN routers and WireGuard peers, and sets the announced routes
	admissions  *attach.Admissions // decides which WireGuard peers have access
	proxies     *proxy.Set
	dns         *dnsd.Server
	store       core.Store
	peerKeys    attach.PeerKeys // the keys that meshd generates for WireGuard peers
	log         *slog.Logger
	set         setters // the calls through which a reload changes the parts above

	changing chan struct{}            // a lock that a context can interrupt; only its holder may replace current
	current  atomic.Pointer[plan]     // the plan in effect; readers need no lock
	keyState atomic.Pointer[keyState] // the result of the last syncKeys; never nil
	lostSets atomic.Pointer[error]    // why the stored route sets were not read; nil after the next change of a set
}

// openGateway opens the mesh, and applies the attachments of c and the stored route sets.
// config is c.Config with a Store and a Logger.
func openGateway(ctx context.Context, c *conf.Config, config core.Config) (*gateway, error) {
	// The mesh must not announce the prefixes of the attachments before g.apply has started the attachments.
	// Otherwise packets for those prefixes could leak.
	config.AttachedPrefixes = attach.Desired{OpenVPN: c.OpenVPN, WireGuard: c.WireGuard}.Withheld()
	config.Names = dnsd.Initial(c.DNS)
	mesh, err := core.Open(ctx, config)
	if refused, ok := errors.AsType[*core.GrantError](err); ok {
		// The key announce has a prefix that is not granted. The gateway starts without that prefix; see ungranted.go.
		usable, _ := grantedPart(c, refused.Granted)
		config.Routes = usable.Announce
		config.Takeover = nil // the first Open has closed the files
		mesh, err = core.Open(ctx, config)
	}
	if err != nil {
		return nil, err
	}
	proxies, err := proxy.Start(mesh, c.Proxies, config.Logger)
	if err != nil {
		return nil, errors.Join(err, closeMesh(ctx, mesh))
	}
	admissions, err := attach.LoadAdmissions(config.Store, mesh.Trust(), time.Now)
	if err != nil {
		config.Logger.Warn("attached peers of the last run are unknown", "err", err)
	}
	attachments := attach.New(attach.Config{
		Mesh: mesh, Shape: mesh.Shape, Unfiltered: mesh.Unfiltered, AwaitCertificates: mesh.AwaitCertificates,
		Audit: mesh.Trust().Audit, Refusal: admissions.Refusal, Dir: c.State, Store: config.Store, Logger: config.Logger,
	})
	g := &gateway{
		admissions:  admissions,
		proxies:     proxies,
		dns:         dnsd.Start(mesh.DNS(), c.DNS, mesh.Self().Interface, config.Logger),
		mesh:        mesh,
		attachments: attachments,
		store:       config.Store,
		peerKeys:    attach.PeerKeys{Store: config.Store, Dir: c.State},
		log:         config.Logger,
		changing:    make(chan struct{}, 1),
	}
	g.set = newSetters(g)
	g.keyState.Store(new(keyState))
	_ = g.syncKeys(c) // the status warns of the error
	g.admissions.Update(c)
	sets, err := routeset.Load(g.store)
	if err != nil {
		g.log.Warn("route sets of the last run are lost", "err", err)
		g.lostSets.Store(&err)
	}
	if err := g.apply(ctx, g.plan(c, sets, "")); err != nil {
		return nil, errors.Join(err, g.close(ctx))
	}
	return g, nil
}

// close stops the proxies, the DNS server, the attachments and the mesh.
func (g *gateway) close(ctx context.Context) error {
	g.proxies.Close()
	g.dns.Close()
	return errors.Join(g.attachments.Close(), closeMesh(ctx, g.mesh))
}

// closeMesh closes the mesh. The host then rejects the packets that would leave unencrypted by the default route, until
// meshd cleanup runs. Only an ephemeral member restores the host, because its stop ends its membership.
func closeMesh(ctx context.Context, mesh *core.Mesh) error {
	if mesh.Self().Ephemeral && !errors.Is(context.Cause(ctx), ErrRestart) {
		return mesh.Close()
	}
	return mesh.CloseToRestart()
}

// lock waits for the right to replace the current plan, or for the end of ctx.
func (g *gateway) lock(ctx context.Context) (unlock func(), err error) {
	select {
	case g.changing <- struct{}{}:
		return func() { <-g.changing }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// plan computes the desired state from c, the route sets and the present grant. last names the route set that is being
// changed, which loses every conflict with another set. It is "" if no set is being changed.
func (g *gateway) plan(c *conf.Config, sets []routeset.Set, last string) *plan {
	return newPlan(c, g.mesh.Self().Granted, g.mesh.InitialGrants(), sets, last)
}

// apply puts p into effect and logs the prefixes and route sets that it leaves out. It is for the
// start and for a new grant, which cannot be refused.
func (g *gateway) apply(ctx context.Context, p *plan) error {
	if err := g.attachments.Apply(ctx, p.desired()); err != nil {
		return err
	}
	g.current.Store(p)
	for _, u := range p.ungranted {
		g.log.Error("configured prefix is left out until it is granted", "err", u.err(p.granted))
	}
	for _, name := range slices.Sorted(maps.Keys(p.refused)) {
		g.log.Error("route set is not in effect", "set", name, "err", p.refused[name])
	}
	return nil
}

// followGrant applies a new plan if the grant of this gateway has changed.
func (g *gateway) followGrant(ctx context.Context) {
	unlock, err := g.lock(ctx)
	if err != nil {
		return
	}
	defer unlock()
	old := g.current.Load()
	next := g.plan(old.conf, old.sets, "")
	if slices.Equal(old.granted, next.granted) {
		return
	}
	if err := g.apply(ctx, next); err != nil {
		g.log.Error("changed grant was not applied", "err", err)
	}
	for _, f := range next.laterGrants() {
		g.log.Warn("grant added by an issuer", "err", f.Cause, "fix", f.Fix)
	}
}

// origin names the settings that make this gateway announce prefix.
func (g *gateway) origin(prefix netip.Prefix) string {
	p := g.current.Load()
	return p.origin(prefix, p.granted) // to ask the mesh for the grant would cost milliseconds for each prefix in a large mesh
}

// warnings returns the findings about the parts that the daemon adds to the mesh: ungranted prefixes, the keys of
// WireGuard peers, prefixes that were granted after the start, DNS and lost route sets. It also reports the announced
// prefixes that lead nowhere, because the host has no route to them (device tun) or no proxy serves them (device netstack).
func (g *gateway) warnings() []core.Finding {
	p := g.current.Load()
	self := g.mesh.Self()
	if self.Excluded != "" { // no fix would help a gateway that is not a member
		return nil
	}
	found := append(p.warnings(self), findings(check.WireGuardKeys, g.keyState.Load().warnings(time.Now())...)...)
	found = append(found, findings(check.WireGuardKeys, g.admissions.Warnings()...)...)
	found = append(found, p.laterGrants()...)
	if len(p.usable.OpenVPN)+len(p.usable.WireGuard) > 0 {
		found = append(found, uncoveredPrefixes(g.attachments.Status(), g.mesh.KnownPrefixes(), sourceAddress)...)
	}
	found = append(found, g.dns.Warnings()...)
	if err := g.lostSets.Load(); err != nil {
		found = append(found, core.Finding{
			Check: check.StateDamaged,
			Cause: fmt.Sprintf("this gateway has started without its route sets: %v", *err),
			Fix:   "check the disk, and apply the route sets again",
		})
	}
	if p.conf.Device == core.DeviceNetstack {
		return append(found, findings(check.Proxy, proxy.Warnings(p.conf, prefixesOf(self.Routes))...)...)
	}
	if p.conf.Device != core.DeviceTUN {
		return found
	}
	needsNoRoute := func(prefix netip.Prefix) bool {
		isOwnAddress := prefix.IsSingleIP() && prefix.Addr() == self.Address
		return isOwnAddress || p.isForPeers(prefix)
	}
	lans := slices.DeleteFunc(prefixesOf(self.Routes), needsNoRoute)
	// The key map can announce a LAN under another prefix. Behind returns the real prefixes, for which the host has routes.
	return append(found, findings(check.PrefixNotRouted, lancheck.Warnings(self.Map.Behind(lans), self.Interface, self.Gateway)...)...)
}

// findings turns warnings into findings of one check. The findings have no Fix, because each text contains its own fix.
func findings(c check.Check, warnings ...string) (out []core.Finding) {
	for _, w := range warnings {
		out = append(out, core.Finding{Check: c, Cause: w})
	}
	return out
}
