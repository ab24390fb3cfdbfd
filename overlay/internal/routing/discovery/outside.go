package discovery

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// The host's resolver may need the tunnel: it forwards the company's domain to another site, and the hub's dynamic name is
// in that domain. So if the resolver fails, the gateway asks the DNS servers that it reaches without the mesh.

const (
	// resolverHeadStart is how long the host's resolver has alone.
	resolverHeadStart = 2 * time.Second
	// maxOutsideServers bounds the servers that one lookup asks.
	maxOutsideServers = 8
	dnsPort           = 53
	resolvConf        = "/etc/resolv.conf"
)

// uplinkResolvConfs are where local forwarders find the servers of the uplink: systemd-resolved, NetworkManager, dnsmasq
// with resolvconf, and OpenWrt.
var uplinkResolvConfs = []string{
	"/run/systemd/resolve/resolv.conf",
	"/run/NetworkManager/no-stub-resolv.conf",
	"/run/dnsmasq/resolv.conf",
	"/tmp/resolv.conf.d/resolv.conf.auto",
}

// lookupFunc resolves a host name.
type lookupFunc = func(ctx context.Context, host string) ([]netip.Addr, error)

// withFallback returns a lookup that also asks the resolvers of fallbacks, if first fails or is slow. It is final if first
// says that the name does not exist. The error is that of first.
func withFallback(first lookupFunc, fallbacks func(context.Context) []lookupFunc) lookupFunc {
	return func(ctx context.Context, host string) ([]netip.Addr, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		failed := make(chan struct{})
		found := make(chan []netip.Addr, 1)
		go func() { // ends with ctx
			select {
			case <-failed:
			case <-time.After(resolverHeadStart):
			case <-ctx.Done():
				found <- nil
				return
			}
			addrs := firstAnswer(ctx, fallbacks(ctx), host)
			if addrs != nil {
				cancel()
			}
			found <- addrs
		}()
		addrs, err := first(ctx, host)
		if dnsErr, ok := errors.AsType[*net.DNSError](err); err == nil || (ok && dnsErr.IsNotFound) {
			cancel()
			<-found
			return addrs, err
		}
		close(failed)
		if addrs := <-found; addrs != nil {
			return addrs, nil
		}
		return nil, err
	}
}

// firstAnswer asks all resolvers at once, and returns the first addresses, or nil.
func firstAnswer(ctx context.Context, resolvers []lookupFunc, host string) (first []netip.Addr) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var once sync.Once
	var asking sync.WaitGroup
	for _, lookup := range resolvers {
		asking.Go(func() {
			if addrs, err := lookup(ctx, host); err == nil && len(addrs) > 0 {
				once.Do(func() { first = addrs })
				cancel()
			}
		})
	}
	asking.Wait()
	return first
}

// outsideResolvers returns a resolver for each DNS server that the host reaches without the mesh: the configured upstream
// servers, the servers of the host and of its local forwarder, and the routers.
func (s *Service) outsideResolvers(ctx context.Context) (resolvers []lookupFunc) {
	ofHost := serversIn(resolvConf)
	servers := slices.Concat(s.cfg.Upstream(), ofHost, serversIn(uplinkResolvConfs...))
	for _, forwarder := range ofHost {
		if forwarder.Addr().IsLoopback() {
			servers = append(servers, dnsmasqServers(ctx, forwarder)...)
		}
	}
	for _, router := range s.cfg.Host.Facts().Routers() {
		servers = append(servers, netip.AddrPortFrom(router, dnsPort))
	}
	rules := s.rules()
	var taken []netip.AddrPort
	for _, server := range servers {
		if len(taken) < maxOutsideServers && server.Addr().IsGlobalUnicast() && rules.usable(server, true) && !slices.Contains(taken, server) {
			taken = append(taken, server)
			resolvers = append(resolvers, lookupAt(server))
		}
	}
	return resolvers
}

// serversIn returns the servers in files with the format of resolv.conf(5). Most hosts have only some of the files.
func serversIn(files ...string) (servers []netip.AddrPort) {
	for _, file := range files {
		conf, err := dns.ClientConfigFromFile(file)
		if err != nil {
			continue
		}
		for _, text := range conf.Servers {
			if addr, err := netip.ParseAddr(text); err == nil {
				servers = append(servers, netip.AddrPortFrom(addr, dnsPort))
			}
		}
	}
	return servers
}

// dnsmasqServers asks a local forwarder for its upstream servers. dnsmasq lists each as "ADDRESS#PORT QUERIES FAILURES".
func dnsmasqServers(ctx context.Context, forwarder netip.AddrPort) (servers []netip.AddrPort) {
	query := new(dns.Msg).SetQuestion("servers.bind.", dns.TypeTXT)
	query.Question[0].Qclass = dns.ClassCHAOS
	reply, _, err := (&dns.Client{Timeout: time.Second}).ExchangeContext(ctx, query, forwarder.String())
	if err != nil {
		return nil
	}
	for _, rr := range reply.Answer {
		txt, ok := rr.(*dns.TXT)
		if !ok {
			continue
		}
		for _, entry := range txt.Txt {
			server, _, _ := strings.Cut(entry, " ")
			host, port, _ := strings.Cut(server, "#")
			if addr, err := netip.ParseAddrPort(net.JoinHostPort(host, port)); err == nil {
				servers = append(servers, addr)
			}
		}
	}
	return servers
}

// lookupAt returns a resolver that asks one server.
func lookupAt(server netip.AddrPort) lookupFunc {
	resolver := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server.String())
	}}
	return func(ctx context.Context, host string) ([]netip.Addr, error) {
		ctx, cancel := context.WithTimeout(ctx, resolverHeadStart) // a router may run no DNS server
		defer cancel()
		return resolver.LookupNetIP(ctx, "ip", dns.Fqdn(host))
	}
}
