package apiproxy

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/kubehttp"
)

// learner brings the file of learned servers up to date, once. A timer runs it on
// nodes every minute.
//
// It runs as a separate process, because the API requires authentication. Only root can read the kubelet's
// certificate, and the proxy, which serves unauthenticated clients, must not have access to that certificate.
//
// It reads the Endpoints of the Service kubernetes and not the EndpointSlice, because the role system:node may get only
// the former (1.34 to 1.37). Both objects have the same content, and the same part of the API servers writes them.
type learner struct {
	log    *slog.Logger
	timing timing
	dial   func(ctx context.Context, network, address string) (net.Conn, error)
}

// learnLimit is how long the cluster may take to answer.
const learnLimit = 10 * time.Second

// endpointsPath is the API path of the Endpoints that list the API servers.
const endpointsPath = "/api/v1/namespaces/default/endpoints/kubernetes"

// Learn asks the cluster for its API servers, and writes the servers that are not configured to the file of learned
// servers. path is the proxy's configuration file. A nil logger logs nothing.
//
// A new server is added once it has answered with a certificate of the cluster's CA. A server that the cluster has stopped
// listing stays as long as it reports ready. A server that does not answer stays as long as the cluster lists it.
//
// Learn returns an error if the configuration is unusable or the file cannot be written. If the cluster gives no answer or
// an invalid answer, Learn logs that and leaves the file unchanged.
func Learn(ctx context.Context, path string, logger *slog.Logger) error {
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	l := &learner{log: logger, timing: defaults, dial: new(net.Dialer).DialContext}
	return l.run(ctx, path)
}

func (l *learner) run(ctx context.Context, path string) error {
	raw, err := readFile(path)
	if err != nil {
		return fmt.Errorf("read configuration: %w", err)
	}
	c, err := ParseConfig(raw)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	if c.Learned == "" || c.CA == "" || c.Endpoint == "" || c.Identity == "" {
		return fmt.Errorf("%s: learning needs learned, ca, endpoint and identity", path)
	}
	if _, err := os.Stat(c.Identity); errors.Is(err, fs.ErrNotExist) {
		l.log.Debug("this host is not a node yet")
		return nil
	}
	roots, err := readRoots(c.CA)
	if err != nil {
		return err
	}
	named, err := l.fetchEndpoints(ctx, c) // the servers that the cluster lists
	if err != nil {
		l.log.Warn("cannot read the api servers from the cluster", "err", brief(err))
		return nil
	}
	return l.update(c.Learned, l.selectServers(ctx, c, l.known(c), named, roots))
}

func readRoots(path string) (*x509.CertPool, error) {
	text, err := readFile(path)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("no certificate in %s", path)
	}
	return roots, nil
}

// fetchEndpoints returns the API servers that the cluster lists. It connects through the local proxy, and uses the same
// endpoint name as other clients.
func (l *learner) fetchEndpoints(ctx context.Context, c Config) ([]netip.AddrPort, error) {
	client := kubehttp.New(kubehttp.Config{
		Endpoint: c.Endpoint, CAFile: c.CA, IdentityFile: c.Identity, UserAgent: "kubeinit-apiproxy",
		Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return l.dial(ctx, network, c.Listen[0].String())
		},
	})
	defer client.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(ctx, learnLimit)
	defer cancel()
	response, err := client.Get(ctx, endpointsPath, "application/json")
	if err != nil {
		return nil, err
	}
	defer response.Close()
	body, err := io.ReadAll(io.LimitReader(response, maxFile+1))
	if err != nil {
		return nil, err
	}
	return parseEndpoints(body)
}

// parseEndpoints returns the sorted addresses in the Endpoints of the Service kubernetes. It skips addresses that no API
// server can have. Any other object, or an answer that is too large, is an error.
func parseEndpoints(text []byte) ([]netip.AddrPort, error) {
	if len(text) > maxFile {
		return nil, fmt.Errorf("an answer of more than %d bytes", maxFile)
	}
	var e struct {
		Kind     string
		Metadata kubeobj.Metadata
		Subsets  []struct {
			Addresses []struct{ IP string }
			Ports     []struct {
				Name, Protocol string
				Port           uint16
			}
		}
	}
	if err := json.Unmarshal(text, &e); err != nil {
		return nil, err
	}
	if e.Kind != "Endpoints" || e.Metadata.Name != "kubernetes" || e.Metadata.Namespace != "default" {
		return nil, fmt.Errorf("the answer is %.20q %.20q, want the Endpoints kubernetes", e.Kind, e.Metadata.Name)
	}
	var out []netip.AddrPort
	for _, s := range e.Subsets {
		for _, p := range s.Ports {
			if p.Name != "https" || p.Protocol != "TCP" || p.Port == 0 {
				continue
			}
			for _, a := range s.Addresses {
				addr, err := netip.ParseAddr(a.IP)
				if err == nil && isServer(addr) {
					out = append(out, netip.AddrPortFrom(addr, p.Port))
				}
			}
		}
	}
	slices.SortFunc(out, netip.AddrPort.Compare)
	out = slices.Compact(out)
	if len(out) > maxUpstreams {
		return nil, fmt.Errorf("%d API servers: want at most %d", len(out), maxUpstreams)
	}
	return out, nil
}

// isServer reports whether an API server can have the address a. It refuses loopback, multicast, broadcast and
// link-local addresses.
func isServer(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.Is4In6() && a.Zone() == "" }

// known returns the servers in the file of learned servers. An unreadable or invalid file counts as empty.
func (l *learner) known(c Config) []netip.AddrPort {
	raw, err := readFile(c.Learned)
	if err != nil || len(raw) == 0 {
		return nil
	}
	old, err := ParseLearned(raw)
	if err != nil {
		l.log.Warn("learned servers are not usable", "err", brief(err))
		return nil
	}
	var out []netip.AddrPort
	for _, u := range old.Upstreams {
		if isServer(u.Address.Addr()) {
			out = append(out, u.Address)
		}
	}
	return out
}

// selectServers returns the servers to use in addition to the configured servers. known are the servers that were learned
// before, and named are the servers that the cluster lists. A server that is in both lists stays. A server that is in only
// one list is probed: a new server must answer, and a server that the cluster has stopped listing must be ready.
func (l *learner) selectServers(ctx context.Context, c Config, known, named []netip.AddrPort, roots *x509.CertPool) Learned {
	// The candidates are the servers of both lists, once each, without the configured servers and the proxy's own addresses.
	all := slices.Concat(known, named)
	slices.SortFunc(all, netip.AddrPort.Compare)
	all = slices.DeleteFunc(slices.Compact(all), func(a netip.AddrPort) bool {
		isConfigured := slices.ContainsFunc(c.Upstreams, func(u Upstream) bool { return u.Address == a })
		return isConfigured || slices.Contains(c.Listen, a)
	})
	good := make([]bool, len(all))
	var wg sync.WaitGroup
	for i, a := range all {
		isKnown, isNamed := slices.Contains(known, a), slices.Contains(named, a)
		if isKnown && isNamed {
			good[i] = true
			continue
		}
		// A smaller State is better: Ready comes before Live, which means any other answer.
		worstAllowed := Ready
		if isNamed {
			worstAllowed = Live
		}
		wg.Go(func() {
			q := &probe{address: a, dial: l.dial, timing: l.timing}
			defer q.close()
			good[i] = q.check(ctx, roots).state <= worstAllowed
		})
	}
	wg.Wait()
	out := Learned{Upstreams: []Upstream{}}
	for i, a := range all {
		if good[i] && len(c.Upstreams)+len(out.Upstreams) < maxUpstreams {
			out.Upstreams = append(out.Upstreams, Upstream{Address: a})
		}
	}
	return out
}

// update replaces the file of learned servers atomically if the list has changed. It creates no file for an empty list.
func (l *learner) update(path string, list Learned) error {
	text := list.JSON()
	old, err := readFile(path)
	unchanged := err == nil && bytes.Equal(old, text)
	staysEmpty := len(list.Upstreams) == 0 && len(old) == 0
	if unchanged || staysEmpty {
		return nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		l.log.Warn("learned servers cannot be read", "err", err)
	}
	if err := atomicfile.WriteSole(path, text, 0o644); err != nil { // the proxy runs as another user
		return err
	}
	l.log.Warn("the cluster has other api servers than the inventory", "count", len(list.Upstreams))
	return nil
}
