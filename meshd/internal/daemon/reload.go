package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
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
	d.loaded.Store(newLoadedFile(next))
	restart := needRestart(d.cfg.Initial, next)
	for _, key := range restart {
		d.log.Warn("changed setting takes effect at the next start", "key", key)
	}
	d.log.Info("configuration applied", "file", next.File)
	return ctl.Reloaded{Version: ctl.Version, File: next.File, Restart: restart}, nil
}

// reconfigure applies all settings of c that can change at run time, or none. It refuses
// a configuration that adds an ungranted prefix, or conflicts with a route set in effect.
func (g *gateway) reconfigure(ctx context.Context, c *conf.Config) error {
	unlock, err := g.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	old := g.current.Load()
	merged := *old.conf
	merged.Announce, merged.Accept, merged.ImpairAllow = c.Announce, c.Accept, c.ImpairAllow
	merged.Shaping, merged.Paths = c.Shaping, c.Paths
	merged.OpenVPN, merged.WireGuard = c.OpenVPN, c.WireGuard
	merged.DNS, merged.ACL = c.DNS, c.ACL
	merged.SNAT = c.SNAT
	merged.Acknowledged = c.Acknowledged
	next := g.plan(&merged, old.sets, "")
	if err := cmp.Or(next.addsUngranted(old), next.breaks(old), g.checkKeysRetired(old.conf, &merged), g.mesh.CheckShaping(c.Shaping)); err != nil {
		return err
	}
	want := next.desired()
	want.BestEffort = false // the operator is there to correct the new entry
	if err := g.attachments.Apply(ctx, want); err != nil {
		return err
	}
	if err := errors.Join(g.mesh.SetImports(c.Accept), g.mesh.SetPaths(c.Paths)); err != nil {
		return errors.Join(err, g.attachments.Apply(ctx, old.desired()))
	}
	_ = g.mesh.SetACL(c.ACL) // package conf has checked the rules
	g.mesh.TestBed().SetAllow(c.ImpairAllow)
	_ = g.mesh.SetShaping(c.Shaping) // checked above
	g.mesh.SetAcknowledged(c.Acknowledged)
	_ = g.mesh.SetSNAT(c.SNAT) // waits for the settings above too; fails only if device or keepHost has changed, which needs a restart
	g.dns.Set(c.DNS)
	g.current.Store(next)
	_ = g.syncKeys(&merged) // the status warns; a removed peer has lost its access all the same
	return nil
}

// needRestart returns the keys of the settings that differ and are read only at the start.
func needRestart(old, next *conf.Config) []string {
	var keys []string
	for _, setting := range []struct {
		key  string
		a, b any
	}{
		{"state", old.State, next.State},
		{"interface", old.Interface, next.Interface},
		{"port", old.Port, next.Port},
		{"mtu", old.MTU, next.MTU},
		{"device", old.Device, next.Device},
		{"datapath", old.Datapath, next.Datapath},
		{"offload", old.Offload, next.Offload},
		{"copyDSCP", old.CopyDSCP, next.CopyDSCP},
		{"metered", old.Metered, next.Metered},
		{"portMapping", old.PortMapping, next.PortMapping},
		{"relay", old.Relay, next.Relay},
		{"relayTLS", old.RelayTLS, next.RelayTLS},
		{"relayRate", old.RelayRate, next.RelayRate},
		{"endpoints", [2]any{old.Endpoints, old.EndpointNames}, [2]any{next.Endpoints, next.EndpointNames}},
		{"seeds", [2]any{old.Seeds, old.SeedNames}, [2]any{next.Seeds, next.SeedNames}},
		{"certificateLifetime", old.CertificateLifetime, next.CertificateLifetime},
		{"proxy", old.Proxies.Listen, next.Proxies.Listen},
		{"proxyAuth", old.Proxies.Auth, next.Proxies.Auth},
		{"forward", old.Proxies.Forward, next.Proxies.Forward},
		{"expose", old.Proxies.Expose, next.Proxies.Expose},
		{"proxyLAN", old.Proxies.LAN, next.Proxies.LAN},
		{"metrics", old.Metrics, next.Metrics},
		{"keepHost", old.KeepHost, next.KeepHost},
		{"strict", old.Strict, next.Strict},
		{"trustEphemeral", old.TrustEphemeral, next.TrustEphemeral},
		{"policySigners", old.PolicySigners, next.PolicySigners},
		{"map", old.Map, next.Map},
		{"offerExit", old.OfferExit, next.OfferExit},
		{"exitNode", old.ExitNode, next.ExitNode},
		{"routing", old.Routing, next.Routing},
		{"log.format", old.Log.Format, next.Log.Format},
	} {
		if !reflect.DeepEqual(setting.a, setting.b) {
			keys = append(keys, setting.key)
		}
	}
	return keys
}
