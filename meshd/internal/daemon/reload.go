package daemon

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// reload reads the configuration again and applies the settings that can change at run
// time. An error changes nothing; it is logged, and stays in the status until a reload succeeds.
func (d *Daemon) reload(ctx context.Context, g *gateway) (ctl.Reloaded, error) {
	d.reloading.Lock()
	defer d.reloading.Unlock()
	result, err := d.loadAndApply(ctx, g)
	if err == nil || ctx.Err() != nil { // a reload that a stop has interrupted leaves no warning
		d.reloadWarning.Store(nil)
		return result, err
	}
	warning := fmt.Sprintf("the configuration reload at %s failed; the previous configuration is in effect: %s",
		time.Now().Format(cli.TimeLayout), strings.ReplaceAll(err.Error(), "\n", "; "))
	if hint := d.cfg.Hint(err); hint != "" {
		warning += "; fix: " + hint
	}
	d.reloadWarning.Store(&warning)
	return result, err
}

// loadAndApply does the work of reload, and logs the outcome.
func (d *Daemon) loadAndApply(ctx context.Context, g *gateway) (none ctl.Reloaded, _ error) {
	next, err := d.cfg.Load()
	if faults, ok := errors.AsType[conf.Faults](err); ok {
		for _, fault := range faults {
			d.log.Error("configuration is invalid and was not applied", "err", fault)
		}
		return none, err
	}
	if err != nil {
		d.log.Error("configuration cannot be read and was not applied", "err", err)
		return none, err
	}
	if err := g.reconfigure(ctx, next); err != nil {
		d.log.Error("configuration was not applied", "err", err)
		return none, err
	}
	d.level.Set(next.Log.Level)
	loaded := newLoadedFile(next)
	d.loaded.Store(loaded)
	g.auditConfiguration(loaded)
	_, restart := d.cfg.Initial.Reload(next) // the keys that need a restart still have the values of the start
	for _, key := range restart {
		d.log.Warn("changed setting takes effect at the next start", "key", key)
	}
	d.log.Info("configuration applied", "file", next.File)
	return ctl.Reloaded{Version: ctl.Version, File: next.File, Restart: restart}, nil
}

// auditConfiguration records the digest of a configuration file in the audit log, unless the last recorded digest is the same.
func (g *gateway) auditConfiguration(f *loadedFile) {
	const intro = "configuration with SHA-256 "
	describe := func(text []byte) string { return fmt.Sprintf("%s%x", intro, sha256.Sum256(text)) }
	last := describe(nil) // without an earlier event, compare with an empty text, so that a gateway without a file records nothing
	for _, e := range g.mesh.Trust().Events(time.Time{}) {
		if e.Kind == core.EventConfigured && strings.HasPrefix(e.Text, intro) {
			last = e.Text
		}
	}
	if text := describe(f.text); text != last {
		g.mesh.Trust().Audit(core.EventConfigured, g.mesh.Self().Gateway, text)
	}
}

// reconfigure applies all settings of loaded that can change at run time, or none. It refuses
// a configuration that adds an ungranted prefix, or conflicts with a route set in effect.
func (g *gateway) reconfigure(ctx context.Context, loaded *conf.Config) error {
	unlock, err := g.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	old := g.current.Load()
	c, _ := old.conf.Reload(loaded) // loadAndApply reports the keys that need a restart
	next := g.plan(c, old.sets, "")
	if err := cmp.Or(next.addsUngranted(old), next.breaks(old), g.checkKeysRetired(old.conf, c), g.mesh.CheckShaping(c.Shaping)); err != nil {
		return err
	}
	want := next.desired()
	want.BestEffort = false // the operator is there to correct the new entry
	if err := g.changeAccess(ctx, old, c, want); err != nil {
		return err
	}
	// From here on, no step can refuse the reload.
	g.set.ImpairAllow(c.ImpairAllow)
	_ = g.set.Shaping(c.Shaping) // CheckShaping has accepted the value
	g.set.Acknowledged(c.Acknowledged)
	_ = g.set.SNAT(c.SNAT) // also waits until the host has the settings above; fails only if the mesh is closed
	g.set.DNS(c.DNS)
	g.current.Store(next)
	_ = g.syncKeys(c) // the status warns of the error; a removed peer has lost its access all the same
	if revoked := g.admissions.Update(c); revoked {
		defer g.mesh.Trust().AwaitPeerKeys() // so that another gateway has the revocation before the reload returns
	}
	return nil
}

// changeAccess changes the attached peers, the imports, the paths and the local ACL rules, or none of them.
//
// The ACL cannot change at the same moment as the sources of packets, which are the attachments and the imported and
// announced prefixes. In between, the old rules could let a new source pass, or the new rules an old source.
// So if both change, changeAccess takes three steps, and no packet passes that both configurations deny:
//
//  1. It installs interim rules: the deny rules of both configurations.
//  2. It changes the sources.
//  3. It installs the new rules, or the old rules if step 2 has failed.
func (g *gateway) changeAccess(ctx context.Context, old *plan, c *conf.Config, attached attach.Desired) error {
	// SetSNAT waits until the host has all current settings, so a call with the unchanged value only waits.
	// It fails only if the mesh is closed.
	waitForHost := func() { _ = g.set.SNAT(old.conf.SNAT) }
	setACL := func(rules []string) { _ = g.set.ACL(rules) } // package conf has checked the rules

	sameSources := reflect.DeepEqual(old.conf.Imports, c.Imports) && reflect.DeepEqual(old.conf.OpenVPN, c.OpenVPN) &&
		reflect.DeepEqual(old.conf.WireGuard, c.WireGuard) && reflect.DeepEqual(old.conf.Routes, c.Routes)
	needsInterimRules := !sameSources && !slices.Equal(old.conf.ACL, c.ACL)
	if needsInterimRules {
		setACL(denyRules(slices.Concat(old.conf.ACL, c.ACL)))
		waitForHost()
	}
	err := g.changeSources(ctx, old, c, attached)
	if needsInterimRules {
		waitForHost()
	}
	switch {
	case err == nil:
		setACL(c.ACL)
	case needsInterimRules:
		setACL(old.conf.ACL)
	}
	return err
}

// changeSources applies the attachments, the imports and the paths. If the imports or the paths fail, it restores the
// attachments of old.
func (g *gateway) changeSources(ctx context.Context, old *plan, c *conf.Config, attached attach.Desired) error {
	if err := g.set.Attachments(ctx, attached); err != nil {
		return err
	}
	if err := errors.Join(g.set.Imports(c.Imports), g.set.Paths(c.Paths)); err != nil {
		return errors.Join(err, g.set.Attachments(ctx, old.desired()))
	}
	return nil
}

// denyRules returns the local rules without those that allow.
func denyRules(rules []string) []string {
	return slices.DeleteFunc(slices.Clone(rules), func(rule string) bool {
		words := strings.Fields(strings.ToLower(rule))
		return slices.Contains(words[:min(len(words), 2)], "allow") // the verdict is the first or the second word
	})
}

// setters are the calls through which a reload changes the running gateway. The fields are exported so that
// TestReloadForgetsNoKey can observe every call.
type setters struct {
	Attachments  func(context.Context, attach.Desired) error
	Imports      func([]core.Import) error
	Paths        func([]core.PathRule) error
	ACL          func([]string) error
	ImpairAllow  func([]string)
	Shaping      func(core.Shaping) error
	Acknowledged func([]string)
	SNAT         func([]netip.Prefix) error
	DNS          func(conf.DNS)
}

func newSetters(g *gateway) setters {
	return setters{
		Attachments:  g.attachments.Apply,
		Imports:      g.mesh.SetImports,
		Paths:        g.mesh.SetPaths,
		ACL:          g.mesh.SetACL,
		ImpairAllow:  g.mesh.TestBed().SetAllow,
		Shaping:      g.mesh.SetShaping,
		Acknowledged: g.mesh.SetAcknowledged,
		SNAT:         g.mesh.SetSNAT,
		DNS:          g.dns.Set,
	}
}
