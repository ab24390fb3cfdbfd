//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// Each gateway has two DNS servers: that of its site, and an upstream resolver.
const (
	siteServer     = "127.0.0.1:5300"
	upstreamServer = "127.0.0.1:5301"
)

// The names that the upstream resolvers know.
const (
	publicName  = "www.example.net"
	privateName = "intranet.example.net"
)

// withheldDomain is granted to a site with a domain, but is not in its dns.domains.
func withheldDomain(s scenario.Site) string { return fmt.Sprintf("s%d.withheld.lan", s.N) }

// domainName returns the name that a flow resolves. In a granted domain, that name is an alias.
func domainName(f scenario.Flow) string {
	switch f.Query {
	case scenario.InDomain:
		return fmt.Sprintf("alias.%s.%s", hostName(f.To, f.Family), f.To.Site.Domain())
	case scenario.Withheld:
		return "www." + withheldDomain(f.To.Site)
	case scenario.Reverse:
		return reverseName(f.To.Site.Addrs(scenario.LANSubnet, scenario.SilentHost))
	case scenario.PublicName:
		return publicName
	case scenario.PrivateRecord:
		return privateName
	}
	return fmt.Sprintf("%s.%s.%s.internal", hostName(f.To, f.Family), f.To.SiteName, scenario.MeshName)
}

func reverseName(addrs scenario.Addrs) string {
	name, _ := dns.ReverseAddr(addrs[0].String()) // the address is valid
	return name
}

// dnsSettings returns further settings below the key dns of a site's gateways.
func dnsSettings(s scenario.Site) string {
	settings := fmt.Sprintf(", upstream: ['%s']", upstreamServer)
	if s.Domain() != "" {
		settings += fmt.Sprintf(", server: '%s', domains: %s", siteServer, s.Domain())
	}
	return settings
}

// grantDomains grants a gateway the domains of its site. It repeats the command until the gateway has its certificate,
// because an issuer that has not reached the gateway yet may take two minutes to try again.
func (r *run) grantDomains(ctx context.Context, d *daemon) error {
	s := d.site
	if !d.isGateway() || s.Domain() == "" {
		return nil
	}
	return meshlab.Await(ctx, func() error {
		out, err := r.command(ctx, r.daemon(s.Issuer()), "", "grants", "add", d.name, "--domain", s.Domain(), "--domain", withheldDomain(s), "--state", stateDir)
		if err == nil && strings.Contains(out, "does not have its certificate yet") {
			return errors.New(out)
		}
		return err
	})
}

// startDNSServers starts the servers on the gateways of a site. Only the resolver of the exit knows the right address
// of the public name, so a query that bypasses the exit gets a wrong answer.
func (r *run) startDNSServers(ctx context.Context, s scenario.Site) error {
	upstream := zone{publicName + ".": "A 192.0.2.99", privateName + ".": "A 172.29.0.1"}
	if s.N == scenario.Hub.N {
		upstream[publicName+"."] = "A " + scenario.Web[0].String()
	}
	for _, gateway := range s.Gateways() {
		for address, records := range map[string]zone{siteServer: r.siteZone(s), upstreamServer: upstream} {
			conn, err := r.lab.World().Host(gateway).ListenPacket(ctx, "udp", address)
			if err != nil {
				return err
			}
			r.cleanup = append(r.cleanup, func() { _ = conn.Close() })
			go dns.ActivateAndServe(nil, conn, records) //nolint:errcheck // ends with the socket
		}
	}
	return nil
}

// siteZone has the addresses of the LAN, and leaves it to the gateway to follow an alias.
func (r *run) siteZone(s scenario.Site) zone {
	records := zone{
		"www." + withheldDomain(s) + ".":        "A " + s.LAN(scenario.LANHost)[0].String(),
		reverseName(s.LAN(scenario.SilentHost)): fmt.Sprintf("PTR silent.%s.%s.internal.", s.Name(), scenario.MeshName),
	}
	for _, e := range r.scenario.Endpoints() {
		for family, addr := range valid(e.Local) {
			if name := hostName(e, family) + "." + s.Domain() + "."; e.Site.N == s.N {
				records[name] = fmt.Sprint([]string{"A ", "AAAA "}[family], addr)
				records["alias."+name] = "CNAME " + name
			}
		}
	}
	return records
}

// zone has the type and the data of each name.
type zone map[string]string

// ServeDNS answers with a TTL of zero, so that every flow has its queries forwarded in the current state of the mesh.
func (z zone) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	q := query.Question[0]
	reply := new(dns.Msg).SetReply(query)
	if data := z[q.Name]; strings.HasPrefix(data, "CNAME ") || strings.HasPrefix(data, dns.TypeToString[q.Qtype]+" ") {
		rr, _ := dns.NewRR(q.Name + " 0 " + data) // the text is valid
		reply.Answer = []dns.RR{rr}
	}
	_ = w.WriteMsg(reply) // the gateway asks again
}

// resolve sends the query of a flow, and returns the data of the last record of the answer.
func (t *traffic) resolve(ctx context.Context, p *probe) (string, error) {
	conn, err := t.hosts[p.From.Name].dial(ctx, scenario.UDP, t.nextPort(p), netip.AddrPortFrom(t.dnsServer(p.From), 53))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	kind := []uint16{dns.TypeA, dns.TypeAAAA}[p.Family]
	if p.Query == scenario.Reverse {
		kind = dns.TypePTR
	}
	query := new(dns.Msg).SetQuestion(dns.Fqdn(domainName(p.Flow)), kind)
	answer, _, err := (&dns.Client{Timeout: time.Minute}).ExchangeWithConn(query, &dns.Conn{Conn: conn})
	switch {
	case err != nil:
		return "", errors.New("no answer to the DNS query")
	case len(answer.Answer) == 0:
		return "", fmt.Errorf("no DNS record: %s", dns.RcodeToString[answer.Rcode])
	}
	return dns.Field(answer.Answer[len(answer.Answer)-1], 1), nil
}
