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
// It asks for the Endpoints of the Service kubernetes, which hold the same as its
// EndpointSlice and are written by the same part of the API servers: nodes may
// get the one, and may not read the other (role system:node, 1.34 to 1.37).
type learner struct {
	log    *slog.Logger
	timing timing
	dial   func(ctx context.Context, network, address string) (net.Conn, error)
}

// learnLimit is how long the cluster may take to answer.
const learnLimit = 10 * time.Second

// endpointsPath is what is asked for.
const endpointsPath = "/api/v1/namespaces/default/endpoints/kubernetes"

// Learn asks the cluster which API servers it has, by the configuration in a
// file, and writes those that the configuration does not name into the file of
// learned servers. A nil logger logs nothing.
//
// A new server counts once it has shown a certificate of the cluster's authority.
// One that the cluster does not name any more stays as long as it says that it is
// ready, and one that is only silent stays as long as the cluster names it.
//
// The error says that the configuration is not usable or the file cannot be
// written. If the cluster does not answer, or something that cannot be, that is
// logged, and the file stays as it is.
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
	named, err := l.ask(ctx, c)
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

// ask asks through the proxy, for the name that clients ask for.
func (l *learner) ask(ctx context.Context, c Config) ([]netip.AddrPort, error) {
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

// parseEndpoints reads an Endpoints object of the API. What cannot be a server is
// left out; what cannot be the answer is an error.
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
	if out = slices.Compact(out); len(out) > maxUpstreams {
		return nil, fmt.Errorf("%d API servers: want at most %d", len(out), maxUpstreams)
	}
	return out, nil
}

// isServer reports whether an API server can have an address: no loopback,
// multicast, broadcast or link-local one.
func isServer(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.Is4In6() && a.Zone() == "" }

// known are the servers that were learned before.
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

// selectServers returns the servers to use in addition to the configured ones. A server is probed if the lists do
// not determine its state.
func (l *learner) selectServers(ctx context.Context, c Config, known, named []netip.AddrPort, roots *x509.CertPool) Learned {
	all := slices.Concat(known, named)
	slices.SortFunc(all, netip.AddrPort.Compare)
	all = slices.DeleteFunc(slices.Compact(all), func(a netip.AddrPort) bool {
		return slices.Contains(c.Listen, a) || slices.ContainsFunc(c.Upstreams, func(u Upstream) bool { return u.Address == a })
	})
	good := make([]bool, len(all))
	var wg sync.WaitGroup
	for i, a := range all {
		was, is := slices.Contains(known, a), slices.Contains(named, a)
		if was && is {
			good[i] = true
			continue
		}
		worst := Ready
		if is {
			worst = Live
		}
		wg.Go(func() {
			q := &probe{address: a, dial: l.dial, timing: l.timing}
			defer q.close()
			good[i] = q.ask(ctx, roots).state <= worst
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

// update writes the file, as a whole or not at all, if it says something else.
func (l *learner) update(path string, list Learned) error {
	text := list.JSON()
	old, err := readFile(path)
	if err == nil && bytes.Equal(old, text) || len(list.Upstreams) == 0 && len(old) == 0 {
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
