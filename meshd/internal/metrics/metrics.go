// Package metrics exports the status of a gateway to Prometheus. docs/monitoring.md lists the metrics; their names and
// labels are stable.
//
// It keeps no state: each scrape converts one status. It sends nothing to other gateways, unless the exit gateway in use
// has warnings, on which the health depends.
//
// Each add method of the type families exports one part of the status. gauge and counter declare a metric with its help
// text, and set adds a sample. An intermittent member is a peer that is expected to be down at times, such as a laptop.
package metrics

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/services"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Source is the gateway. Its methods must be safe for concurrent use.
type Source interface {
	StatusForHealth(context.Context) ctl.Status
	Limits() []core.Limit
}

// maxScrapes bounds the scrapes in progress, each of which holds all samples in memory.
const maxScrapes = 4

// Handler serves the metrics of a gateway, of the process and of the Go runtime. software is its name and version.
func Handler(source Source, software string) http.Handler {
	process := prometheus.NewRegistry()
	process.MustRegister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), collectors.NewGoCollector())
	gather := func() ([]*dto.MetricFamily, error) {
		var fs families
		s := source.StatusForHealth(context.Background()) // a Gatherer has no context, and the source limits its wait
		fs.addSelf(s, software)
		fs.addPeers(s)
		fs.addRoutes(s)
		fs.addServices(s.Status)
		fs.addAttachments(s.Attachments, s.Time)
		fs.addCounters(s.Counters)
		fs.addLimits(source.Limits())
		rest, err := process.Gather()
		return append(fs.nonEmpty(), rest...), err
	}
	options := promhttp.HandlerOpts{MaxRequestsInFlight: maxScrapes, DisableCompression: true}
	return compressed(promhttp.HandlerFor(prometheus.GathererFunc(gather), options))
}

func (fs *families) addSelf(s ctl.Status, software string) {
	self := s.Self
	fs.gauge("info", "Always 1; the labels describe this gateway.").set(1, labels(
		"mesh", s.Mesh.Name, "gateway", self.Gateway, "site", self.Site, "organisation", self.Organisation,
		"software", software, "datapath", string(self.Datapath), "nat", string(self.NAT))...)
	fs.gauge("member", "0 if this gateway was revoked or replaced, or has left the mesh; otherwise 1.").set(oneIf(self.Excluded == ""))
	fs.gauge("healthy", "1 while meshd health succeeds.").set(oneIf(s.Health(nil).Healthy))
	fs.gauge("drained", "1 while this gateway is drained.").set(oneIf(self.Drained))
	// A finding is a warning unless it is marked as a note. Check names the kind of problem.
	byCheck := make(map[string]uint64)
	for _, f := range s.Findings {
		if !f.Note {
			byCheck[f.Check.String()]++
		}
	}
	if len(byCheck) == 0 {
		byCheck[""] = 0 // an empty value gives a sample without the label
	}
	fs.gauge("warnings", "Number of warnings in meshd status, by check; 0 without the label if there is none.").setEach(byCheck, "check")
	fs.gauge("issuers", "Gateways that can renew the certificate of this gateway.").set(float64(len(self.Issuers)))
	remaining := fs.gauge("certificate_remaining_seconds", "Time until the certificate of this gateway, or the issuing key of its intermediate CA, expires.")
	remaining.set(self.NotAfter.Sub(s.Time).Seconds(), labels("certificate", "gateway")...)
	remaining.set(self.CANotAfter.Sub(s.Time).Seconds(), labels("certificate", "ca")...)
	if q := self.Queue; q != nil {
		fs.gauge("queue_delay_seconds", "Time that packets wait in the longest send queue.").set(q.Delay.Seconds())
		fs.gauge("queue_bytes", "Bytes in all send queues.").set(float64(q.Bytes))
		fs.gauge("shaping_rate_bytes_per_second", "Configured upload rate; 0 without one.").set(float64(q.Rate) / 8)
	}
}

// addRoutes counts the routes by the state of the gateway that they lead to. It also says for each local prefix whether
// this gateway is active. Of the gateways that announce a prefix, only the active gateway (Carrier) gets the traffic, and
// the others are standbys.
func (fs *families) addRoutes(s ctl.Status) {
	type gateway struct{ name, site string }
	up := make(map[gateway]bool, len(s.Peers))
	intermittent := make(map[gateway]bool) // the intermittent members that are not up
	for _, p := range s.Peers {
		if p.State == core.PeerUp {
			up[gateway{p.Gateway, p.Site}] = true
		} else if p.Intermittent {
			intermittent[gateway{p.Gateway, p.Site}] = true
		}
	}
	routes := map[string]uint64{"local": 0, "up": 0, "down": 0, "intermittent": 0, "refused": uint64(len(s.Refused))}
	active := fs.gauge("route_active", "1 if this is the active gateway for a prefix that it announces, 0 if it is a standby.")
	standby := 0
	for _, r := range s.Routes {
		switch {
		case r.Local:
			routes["local"]++
			active.set(oneIf(r.Carrier == s.Self.Gateway), labels("prefix", r.Prefix.String())...)
		case up[gateway{r.Gateway, r.Site}]:
			routes["up"]++
		case intermittent[gateway{r.Gateway, r.Site}]:
			routes["intermittent"]++
		default:
			routes["down"]++
		}
		if len(r.Standby) > 0 {
			standby++
		}
	}
	fs.gauge("routes", "Routes: announced here (local), through a peer that is up or down, through an intermittent member that is down, or not installed (refused).").setEach(routes, "state")
	fs.gauge("routes_with_standby", "Routes to other sites that have a standby gateway.").set(float64(standby))
	fs.gauge("route_conflicts", "Prefixes that are granted to two sites.").set(float64(len(s.Conflicts)))
}

func (fs *families) addServices(s core.Status) {
	info := fs.gauge("service_info", "Always 1; the labels have the observed state of an exit, an exit node, a SNAT prefix or a domain.")
	for _, service := range services.Of(s) {
		info.set(1, labels("kind", string(service.Kind), "name", service.Name, "state", string(service.State))...)
	}
	users := fs.gauge("exit_user_info", "1 for each site that has connections through this exit.")
	for _, site := range s.Self.ExitUsers {
		users.set(1, labels("peer_site", site)...)
	}
}

// addAttachments exports the state and the counters of the OpenVPN tunnels and plain WireGuard peers of this gateway.
func (fs *families) addAttachments(attachments []attach.Status, now time.Time) {
	var (
		up       = fs.gauge("attachment_up", "1 if an attached OpenVPN router or plain WireGuard peer is up.")
		received = fs.counter("attachment_received_bytes", "Bytes received from an attachment.")
		sent     = fs.counter("attachment_sent_bytes", "Bytes sent to an attachment.")
		dropped  = fs.counter("attachment_dropped_packets", "Packets of an attachment that were dropped, by reason.")
		expiry   = fs.gauge("attachment_certificate_remaining_seconds",
			"Time until the certificate, a CA or a CRL of an OpenVPN entry expires.")
	)
	for _, a := range attachments {
		kind := "openvpn"
		if a.Mode == attach.ModeWireGuard {
			kind = "wireguard"
		}
		l := labels("attachment", a.Name, "kind", kind)
		up.set(oneIf(a.State == attach.StateUp), l...)
		received.set(float64(a.RxBytes), l...)
		sent.set(float64(a.TxBytes), l...)
		dropped.setEach(a.Dropped, "reason", l...)
		for _, name := range slices.Sorted(maps.Keys(a.Expires)) {
			expiry.set(a.Expires[name].Sub(now).Seconds(), labels("attachment", a.Name, "kind", kind, "certificate", name)...)
		}
	}
}

func (fs *families) addLimits(limits []core.Limit) {
	used := fs.gauge("limit_used", "Current use of a size limit.")
	most := fs.gauge("limit_max", "Value of a size limit.")
	for _, limit := range limits {
		l := labels("limit", limit.Name)
		used.set(float64(limit.Used), l...)
		most.set(float64(limit.Max), l...)
	}
}
