package probe

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// Timeouts of a ServicesJob. A query over UDP is repeated, because a packet may be lost.
const (
	apiTimeout = 8 * time.Second
	udpTries   = 3
	udpTimeout = 1500 * time.Millisecond
	tcpTimeout = 4 * time.Second
	// forwardTimeout exceeds the 2 s after which the plug-in forward of CoreDNS tries the next upstream resolver.
	forwardTimeout = 3 * time.Second
)

// run tests from this node that the cluster's Services work. It checks in parallel that the API Service answers, and that
// the DNS Service resolves a name of the cluster over TCP and over UDP. It then checks that the DNS Service forwards queries.
func (j *ServicesJob) run(ctx context.Context) *ServicesResult {
	var r ServicesResult
	var wg sync.WaitGroup
	wg.Go(func() { r.API = describe(j.checkAPI(ctx)) })
	wg.Go(func() { r.TCP = describe(j.checkName(ctx, "tcp", 1, tcpTimeout)) })
	wg.Go(func() {
		r.UDP = describe(j.checkName(ctx, "udp", udpTries, udpTimeout))
		// If the DNS Service does not work, external names are not a second finding.
		if r.UDP == "" {
			r.Upstream = describe(j.checkUpstream(ctx, nameservers(j.ResolvConfs)))
		}
	})
	wg.Wait()
	return &r
}

// describe returns the text of an error, or "" for nil.
func describe(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// checkAPI requests /readyz, which needs no credentials by default.
func (j *ServicesJob) checkAPI(ctx context.Context) error {
	ca, err := os.ReadFile(j.CAFile)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return fmt.Errorf("no certificate in %s", j.CAFile)
	}
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+j.API.String()+"/readyz", nil)
	if err != nil {
		return err
	}
	// This transport uses no HTTP proxy of the environment, and follows no redirect.
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, DisableKeepAlives: true}
	res, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	switch res.StatusCode {
	case http.StatusOK, http.StatusUnauthorized, http.StatusForbidden: // the last two: anonymous access is disabled
		return nil
	}
	return fmt.Errorf("GET /readyz: %s", res.Status)
}

// checkName checks that the DNS Service resolves the name of the API Service to its address.
func (j *ServicesJob) checkName(ctx context.Context, network string, tries int, timeout time.Duration) error {
	want := j.API.Addr()
	q := query{network: network, name: j.Name, kind: dnsmessage.TypeA, tries: tries, timeout: timeout}
	if want.Is6() {
		q.kind = dnsmessage.TypeAAAA
	}
	r, err := q.send(ctx, j.DNS)
	switch {
	case err != nil:
		return err
	case r.code != dnsmessage.RCodeSuccess:
		return fmt.Errorf("the server returns %v", r.code)
	case !slices.Equal(r.addrs, []netip.Addr{want}):
		return fmt.Errorf("the answer is %v, want %v", r.addrs, want)
	}
	return nil
}

// checkUpstream checks that the DNS Service answers a query for an external name. The check passes if none of the node's
// own resolvers answers that query either, as in an air-gapped site.
func (j *ServicesJob) checkUpstream(ctx context.Context, resolvers []netip.AddrPort) error {
	// The query asks for the name servers of the root zone, and so depends on no particular domain.
	q := query{network: "udp", name: ".", kind: dnsmessage.TypeNS, tries: 1, timeout: udpTimeout}
	answers := make([]bool, len(resolvers))
	var wg sync.WaitGroup
	for i, resolver := range resolvers {
		wg.Go(func() {
			_, err := q.send(ctx, resolver)
			answers[i] = err == nil
		})
	}
	wg.Wait()
	i := slices.Index(answers, true)
	if i < 0 {
		return nil
	}
	q.tries, q.timeout = udpTries, forwardTimeout
	if _, err := q.send(ctx, j.DNS); err != nil {
		return fmt.Errorf("the node's resolver %s answers the query \". NS\", but the DNS Service does not: %w", resolvers[i].Addr(), err)
	}
	return nil
}

// nameservers returns the resolvers in the first of the files that exists (resolv.conf(5)).
func nameservers(files []string) []netip.AddrPort {
	for _, file := range files {
		text, err := os.ReadFile(file)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		var resolvers []netip.AddrPort
		for line := range strings.Lines(string(text)) {
			if f := strings.Fields(line); len(f) > 1 && f[0] == "nameserver" {
				if addr, err := netip.ParseAddr(f[1]); err == nil {
					resolvers = append(resolvers, netip.AddrPortFrom(addr, 53))
				}
			}
		}
		return resolvers
	}
	return nil
}
