//go:build linux

package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/lab/robustness/scenario"
)

// siteServer is the DNS server of a site with a domain, on each of its gateways.
const siteServer = "127.0.0.1:5300"

// domainOf returns the domain of a site. The domain is private, so that a strict gateway imports it.
func domainOf(s scenario.Site) string { return fmt.Sprintf("s%d.corp.lan", s.N) }

// domainName returns the name that a flow resolves. In a granted domain, that name is an alias.
func domainName(f scenario.Flow) string {
	if f.To.Site.Has(scenario.Domain) && f.From.Site.Has(scenario.Current) && !f.To.Member() {
		return fmt.Sprintf("alias.%s.%s", hostName(f.To, f.Family), domainOf(f.To.Site))
	}
	return fmt.Sprintf("%s.%s.%s.internal", hostName(f.To, f.Family), f.To.SiteName, scenario.MeshName)
}

// domainSettings returns further settings below the key dns of a site's gateways.
func domainSettings(s scenario.Site) string {
	if !s.Has(scenario.Domain) {
		return ""
	}
	return fmt.Sprintf(", server: '%s', domains: %s", siteServer, domainOf(s))
}

// grantDomains starts the DNS servers of the sites, and grants each gateway its domain.
func (r *run) grantDomains(ctx context.Context) error {
	for _, s := range r.scenario.Sites {
		if !s.Has(scenario.Domain) {
			continue
		}
		for _, gateway := range s.Gateways() {
			conn, err := r.lab.World().Host(gateway).ListenPacket(ctx, "udp", siteServer)
			if err != nil {
				return err
			}
			r.cleanup = append(r.cleanup, func() { _ = conn.Close() })
			go dns.ActivateAndServe(nil, conn, r.siteZone(s)) //nolint:errcheck // ends with the socket
			if _, err := r.insist(ctx, r.daemon(s.Issuer()), "", "grants", "add", gateway, "--domain", domainOf(s), "--state", stateDir); err != nil {
				return err
			}
		}
	}
	return nil
}

// siteZone answers with the addresses of the LAN, and leaves it to the gateway to follow an alias. The TTL is zero, so
// that every flow has its queries forwarded in the current state of the mesh.
func (r *run) siteZone(s scenario.Site) dns.HandlerFunc {
	records := make(map[string]string)
	for _, e := range r.scenario.Endpoints() {
		for family, addr := range valid(e.Local) {
			if name := hostName(e, family) + "." + domainOf(s) + "."; e.Site.N == s.N {
				records[name], records["alias."+name] = fmt.Sprint([]string{"A ", "AAAA "}[family], addr), "CNAME "+name
			}
		}
	}
	return func(w dns.ResponseWriter, query *dns.Msg) {
		q, reply := query.Question[0], new(dns.Msg).SetReply(query)
		if data := records[q.Name]; strings.HasPrefix(data, "CNAME ") || strings.HasPrefix(data, dns.TypeToString[q.Qtype]+" ") {
			rr, _ := dns.NewRR(q.Name + " 0 " + data) // the text is valid
			reply.Answer = []dns.RR{rr}
		}
		_ = w.WriteMsg(reply) // the gateway asks again
	}
}
