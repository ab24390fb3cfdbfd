package apiproxy

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/strictjson"
)

// Limits of files and lists.
const (
	maxFile      = 64 << 10
	maxUpstreams = 64
	maxListen    = 16

	defaultMaxConnections = 4096
	defaultMaxPerSource   = 512
)

// Config is the configuration file, JSON with exactly these keys.
type Config struct {
	// Listen is where clients connect. At least one.
	Listen []netip.AddrPort `json:"listen"`
	// Upstreams are the API servers of the inventory. At least one.
	Upstreams []Upstream `json:"upstreams"`
	// Learned is a file with further API servers, see Learned; empty or missing:
	// none.
	Learned string `json:"learned,omitempty"`
	// CA is the file of the cluster's authority. It may come later.
	CA string `json:"ca,omitempty"`
	// Endpoint is what clients call the API, NAME:PORT, and Identity the file with
	// the certificate and key by which the cluster knows this node. They are for
	// Learn; the proxy itself does not use them. Empty: nothing is learned.
	Endpoint string `json:"endpoint,omitempty"`
	Identity string `json:"identity,omitempty"`
	// Status is the path of a Unix socket that writes a Status to each client and closes the connection. Empty means no
	// socket.
	Status string `json:"status,omitempty"`
	// MaxConnections are at once; 0: 4096. MaxPerSource are those of one address
	// other than loopback; 0: 512.
	MaxConnections int `json:"maxConnections,omitempty"`
	MaxPerSource   int `json:"maxPerSource,omitempty"`
}

// Upstream is an API server.
type Upstream struct {
	Address netip.AddrPort `json:"address"`
	// Name is shown in the log and in the status.
	Name string `json:"name,omitempty"`
	// OwnHost and OwnSite say how near it is. OwnHost implies OwnSite.
	OwnHost bool `json:"ownHost,omitempty"`
	OwnSite bool `json:"ownSite,omitempty"`
}

// Learned is the second file: the API servers that the cluster itself names
// behind the Service kubernetes, as Learn writes it. They are used beside those of the
// inventory, whose entry counts where both name one.
type Learned struct {
	Upstreams []Upstream `json:"upstreams"`
}

// ParseConfig reads a configuration file. The error names every fault.
func ParseConfig(data []byte) (Config, error) {
	var c Config
	if err := strictjson.Decode(data, maxFile, &c); err != nil {
		return Config{}, err
	}
	if c.MaxConnections == 0 {
		c.MaxConnections = defaultMaxConnections
	}
	if c.MaxPerSource == 0 {
		c.MaxPerSource = defaultMaxPerSource
	}
	if err := c.check(); err != nil {
		return Config{}, err
	}
	return c, nil
}

// ParseLearned reads the file of learned servers.
func ParseLearned(data []byte) (Learned, error) {
	var l Learned
	if err := strictjson.Decode(data, maxFile, &l); err != nil {
		return Learned{}, err
	}
	if err := checkUpstreams(l.Upstreams); err != nil {
		return Learned{}, err
	}
	return l, nil
}

// JSON is the file that ParseConfig reads.
func (c Config) JSON() []byte { return indented(c) }

// JSON is the file that ParseLearned reads.
func (l Learned) JSON() []byte { return indented(l) }

// indented writes values of this package, all of which can be written.
func indented(v any) []byte {
	b, _ := json.MarshalIndent(v, "", "  ")
	return append(b, '\n')
}

func (c Config) check() error {
	var errs []error
	if n := len(c.Listen); n < 1 || n > maxListen {
		errs = append(errs, fmt.Errorf("listen: %d addresses: want 1 to %d", n, maxListen))
	}
	for i, a := range c.Listen {
		if !a.IsValid() || a.Port() == 0 || slices.Contains(c.Listen[:i], a) {
			errs = append(errs, fmt.Errorf("listen: %s: want an address and a port, once", a))
		}
	}
	if len(c.Upstreams) == 0 {
		errs = append(errs, errors.New("upstreams: want at least one"))
	}
	errs = append(errs, checkUpstreams(c.Upstreams))
	for _, u := range c.Upstreams {
		if slices.Contains(c.Listen, u.Address) {
			errs = append(errs, fmt.Errorf("upstreams: %s is where the proxy itself listens", u.Address))
		}
	}
	for _, p := range []string{c.Learned, c.CA, c.Status, c.Identity} {
		if p != "" && !filepath.IsAbs(p) {
			errs = append(errs, fmt.Errorf("file %q: want an absolute path", p))
		}
	}
	if host, port, err := net.SplitHostPort(c.Endpoint); c.Endpoint != "" && (err != nil || host == "" || port == "" || strings.ContainsAny(c.Endpoint, "/?#@ ")) {
		errs = append(errs, fmt.Errorf("endpoint %q: want NAME:PORT", c.Endpoint))
	}
	if c.MaxConnections < 0 || c.MaxPerSource < 0 {
		errs = append(errs, errors.New("maxConnections and maxPerSource: want no negative number"))
	}
	return errors.Join(errs...)
}

func checkUpstreams(list []Upstream) error {
	var errs []error
	if len(list) > maxUpstreams {
		errs = append(errs, fmt.Errorf("upstreams: %d: want at most %d", len(list), maxUpstreams))
	}
	seen := map[netip.AddrPort]bool{}
	for _, u := range list {
		a := u.Address
		if !a.IsValid() || a.Port() == 0 || a.Addr().IsUnspecified() || a.Addr().IsMulticast() || seen[a] {
			errs = append(errs, fmt.Errorf("upstreams: %s: want an address and a port to connect to, once", a))
		}
		seen[a] = true
	}
	return errors.Join(errs...)
}

// merged are the servers of both lists, at most maxUpstreams.
func (c Config) merged(l Learned) []Upstream {
	out := slices.Clone(c.Upstreams)
	for _, u := range l.Upstreams {
		same := func(v Upstream) bool { return v.Address == u.Address }
		if len(out) < maxUpstreams && !slices.ContainsFunc(out, same) && !slices.Contains(c.Listen, u.Address) {
			out = append(out, u)
		}
	}
	return out
}
