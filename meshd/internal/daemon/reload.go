package daemon

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"reflect"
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
	if err := cmp.Or(next.addsUngranted(old), next.breaks(old), g.checkKeysRetired(old.conf, c)); err != nil {
		return err
	}
	want := next.desired()
	want.BestEffort = false // the operator is there to correct the new entry
	tunnels := core.Tunnels{
		Apply:   func() error { return g.set.Attachments(ctx, want) },
		Changed: !sameSources(old.conf, c),
	}
	if err := g.set.Mesh(ctx, core.SettingsOf(c.Config), tunnels); err != nil {
		return err
	}
	// From here on, no step can refuse the reload.
	g.set.DNS(c.DNS)
	g.current.Store(next)
	_ = g.syncKeys(c) // the status warns of the error; a removed peer has lost its access all the same
	if revoked := g.admissions.Update(c); revoked {
		defer g.mesh.Trust().AwaitPeerKeys() // so that another gateway has the revocation before the reload returns
	}
	return nil
}

// sameSources reports whether two configurations have the same attached peers and announced routes.
func sameSources(a, b *conf.Config) bool {
	sameAttachments := reflect.DeepEqual(a.OpenVPN, b.OpenVPN) && reflect.DeepEqual(a.WireGuard, b.WireGuard)
	return sameAttachments && reflect.DeepEqual(a.Routes, b.Routes)
}

// setters are the calls through which a reload changes the running gateway. Tests replace them, because some need root.
type setters struct {
	Mesh        func(context.Context, core.Settings, core.Tunnels) error
	Attachments func(context.Context, attach.Desired) error
	DNS         func(conf.DNS)
}

func newSetters(g *gateway) setters {
	return setters{Mesh: g.mesh.Reconfigure, Attachments: g.attachments.Apply, DNS: g.dns.Set}
}
