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
	"github.com/planetmesh/planetmesh/overlay"
)

// reload reads the configuration again and applies the settings that can change at run
// time. An error changes nothing; it is logged, and stays in the status until a reload succeeds.
func (d *Daemon) reload(ctx context.Context, g *gateway) (ctl.Reloaded, error) {
	d.reloading.Lock()
	defer d.reloading.Unlock()
	result, err := d.loadAndApply(ctx, g)
	if err == nil || ctx.Err() != nil {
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
	_, restart := d.cfg.Initial.Reload(next)
	for _, key := range restart {
		d.log.Warn("changed setting takes effect at the next start", "key", key)
	}
	d.log.Info("configuration applied", "file", next.File)
	return ctl.Reloaded{Version: ctl.Version, File: next.File, Restart: restart}, nil
}

// auditConfiguration records a configuration file, unless that file is the last in the audit log.
func (g *gateway) auditConfiguration(f *loadedFile) {
	const intro = "configuration with SHA-256 "
	describe := func(text []byte) string { return fmt.Sprintf("%s%x", intro, sha256.Sum256(text)) }
	last := describe(nil)
	for _, e := range g.mesh.Trust().Events(time.Time{}) {
		if e.Kind == overlay.EventConfigured && strings.HasPrefix(e.Text, intro) {
			last = e.Text
		}
	}
	if text := describe(f.text); text != last {
		g.mesh.Trust().Audit(overlay.EventConfigured, g.mesh.Self().Gateway, text)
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
	c, _ := old.conf.Reload(loaded)
	next := g.plan(c, old.sets, "")
	if err := cmp.Or(next.addsUngranted(old), next.breaks(old), g.checkKeysRetired(old.conf, c), g.mesh.CheckShaping(c.Shaping)); err != nil {
		return err
	}
	want := next.desired()
	want.BestEffort = false // the operator is there to correct the new entry
	if err := g.changeAccess(ctx, old, c, want); err != nil {
		return err
	}
	g.set.ImpairAllow(c.ImpairAllow)
	_ = g.set.Shaping(c.Shaping) // checked above
	g.set.Acknowledged(c.Acknowledged)
	_ = g.set.SNAT(c.SNAT) // waits for the settings above too; fails only if the mesh is closed
	g.set.DNS(c.DNS)
	g.current.Store(next)
	_ = g.syncKeys(c) // the status warns; a removed peer has lost its access all the same
	if g.admissions.Update(c) {
		defer g.mesh.Trust().AwaitPeerKeys()
	}
	return nil
}

// changeAccess changes the attached peers, the imports, the paths and the local rules, or none of them. If the rules
// change, the deny rules of both configurations hold meanwhile, so that no packet passes that both configurations deny.
func (g *gateway) changeAccess(ctx context.Context, old *plan, c *conf.Config, attached attach.Desired) (err error) {
	rules := c.ACL
	awaitPass := func() { _ = g.set.SNAT(old.conf.SNAT) } // fails only if the mesh is closed
	sameSources := reflect.DeepEqual(old.conf.Imports, c.Imports) && reflect.DeepEqual(old.conf.OpenVPN, c.OpenVPN) &&
		reflect.DeepEqual(old.conf.WireGuard, c.WireGuard) && reflect.DeepEqual(old.conf.Routes, c.Routes)
	closesFirst := !sameSources && !slices.Equal(old.conf.ACL, c.ACL)
	if closesFirst {
		_ = g.set.ACL(denyRules(slices.Concat(old.conf.ACL, c.ACL))) // package conf has checked the rules
		awaitPass()
	}
	if err = g.set.Attachments(ctx, attached); err == nil {
		if err = errors.Join(g.set.Imports(c.Imports), g.set.Paths(c.Paths)); err != nil {
			err = errors.Join(err, g.set.Attachments(ctx, old.desired()))
		}
	}
	if err != nil {
		rules = old.conf.ACL
	}
	if closesFirst {
		awaitPass()
	}
	if err == nil || closesFirst {
		_ = g.set.ACL(rules)
	}
	return err
}

// denyRules returns the local rules without those that allow.
func denyRules(rules []string) []string {
	return slices.DeleteFunc(slices.Clone(rules), func(rule string) bool {
		words := strings.Fields(strings.ToLower(rule))
		return slices.Contains(words[:min(len(words), 2)], "allow")
	})
}

// setters are the calls through which a reload changes the running gateway. The fields are exported so that
// TestReloadForgetsNoKey can observe every call.
type setters struct {
	Attachments  func(context.Context, attach.Desired) error
	Imports      func([]overlay.Import) error
	Paths        func([]overlay.PathRule) error
	ACL          func([]string) error
	ImpairAllow  func([]string)
	Shaping      func(overlay.Shaping) error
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
