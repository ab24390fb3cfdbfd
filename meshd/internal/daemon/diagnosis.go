package daemon

import (
	"bytes"
	"cmp"
	"context"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// diagnoser answers meshd doctor. It runs the checks of the mesh, and adds the checks that need the daemon's configuration.
type diagnoser struct {
	*core.Mesh
	daemon  *Daemon
	gateway *gateway
}

// Diagnose implements ctl.Diagnoser.
func (d diagnoser) Diagnose(ctx context.Context) core.Diagnosis {
	result := d.Mesh.Diagnose(ctx)
	// Does a firewall of this host close a port that the configuration needs?
	result.Findings = append(result.Findings, d.DiagnoseListeners(listeners(d.gateway.current.Load().conf, d.Self().Overlay))...)
	// Do the OpenVPN servers give their clients settings that cannot work?
	result.Findings = append(result.Findings, d.gateway.current.Load().serverFindings(d.Self(), d.KnownPrefixes())...)
	result.Findings = append(result.Findings, d.daemon.pendingChanges()...)
	return result
}

// listeners returns the ports of a configuration that other hosts must be able to reach, besides the mesh's own port.
// The clients of a Public listener are in the underlay, and not in a LAN.
func listeners(c *conf.Config, overlayAddr netip.Addr) (all []core.Listener) {
	add := func(l core.Listener) {
		if l.Addr.Port() != 0 && !slices.Contains(all, l) {
			all = append(all, l)
		}
	}
	anyAddr := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(netip.Addr{}, port) }
	add(core.Listener{Name: "relayTLS", Addr: anyAddr(c.Relaying.TLS), TCP: true, Public: true})
	for _, o := range c.OpenVPN {
		// If this end sends first, a stateful firewall passes the replies, and the port need not be open.
		sendsFirst := o.Transport == openvpn.TCPConnect || o.Remote != ""
		if !sendsFirst {
			add(core.Listener{Name: "router " + o.Name, Addr: o.Listen, TCP: o.Transport == openvpn.TCPListen, Public: true})
		}
	}
	for _, w := range c.WireGuard {
		if w.Endpoint == "" { // the peer sends first
			add(core.Listener{Name: "WireGuard peers", Addr: anyAddr(w.Port), Public: true})
		}
	}
	if c.DNS.Auto {
		add(core.Listener{Name: "DNS", Addr: anyAddr(conf.DNSPort)})
	}
	for _, at := range c.DNS.Listen {
		add(core.Listener{Name: "DNS", Addr: at})
	}
	if c.Metrics.OnOverlay() {
		add(core.Listener{Name: "metrics", Addr: netip.AddrPortFrom(overlayAddr, c.Metrics.Port), TCP: true})
	}
	return all
}

// loadedFile is the configuration of the start or of the last reload, with the text of its file at that time.
type loadedFile struct {
	conf *conf.Config
	text []byte
}

func newLoadedFile(c *conf.Config) *loadedFile {
	text, _ := os.ReadFile(c.File) // a gateway may run without a file
	return &loadedFile{c, text}
}

// pendingChanges returns a warning if the configuration file has settings that wait for a restart or a reload.
func (d *Daemon) pendingChanges() []core.Finding {
	next, err := d.cfg.Load()
	if err != nil {
		return nil // meshd doctor reports a faulty file itself
	}
	if _, keys := d.cfg.Initial.Reload(next); len(keys) > 0 {
		return []core.Finding{{
			Check: check.RestartPending, Cause: "the running meshd does not have these settings of " + next.File + ": " + strings.Join(keys, ", "),
			Fix: "restart meshd",
		}}
	}
	last := d.loaded.Load()
	if d.reloadWarning.Load() != nil {
		return nil // the status already warns of the failed reload
	}
	// An edit that changes no setting, such as a new comment, needs no reload.
	unchanged := bytes.Equal(last.text, newLoadedFile(next).text) || reflect.DeepEqual(last.conf, next)
	if unchanged {
		return changedServerFiles(last.conf, next)
	}
	return []core.Finding{{Check: check.ReloadPending, Cause: next.File + " has changed since meshd has read it",
		Fix: "reload the configuration"}}
}

// changedServerFiles warns of the entries in place whose options or keys have changed. OpenVPN too reads them only at its start.
func changedServerFiles(last, next *conf.Config) (found []core.Finding) {
	for _, after := range next.OpenVPN {
		i := slices.IndexFunc(last.OpenVPN, func(o conf.OpenVPN) bool { return o.Name == after.Name && o.Original() != nil })
		original := after.Original()
		if i < 0 || original == nil {
			continue
		}
		if before := last.OpenVPN[i]; !before.Keys.Equal(after.Keys) || !reflect.DeepEqual(before.Original().File, original.File) {
			found = append(found, core.Finding{
				Check: check.ReloadPending, Cause: original.Source.File + " or one of its keys has changed since meshd has read it",
				Fix: cmp.Or(original.Fault, "reload the configuration"),
			})
		}
	}
	return found
}
