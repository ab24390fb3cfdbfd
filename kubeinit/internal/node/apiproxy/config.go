package apiproxy

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/strictjson"
)

// Limits of files and lists.
const (
	maxFile      = 64 << 10 // bytes of a file, or of a server's response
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
	// Learned is the path of the file with further API servers; see the type Learned. Empty means no such file.
	Learned string `json:"learned,omitempty"`
	// CA is the path of the cluster's CA certificate. The file need not exist yet.
	CA string `json:"ca,omitempty"`
	// Endpoint is the NAME:PORT under which clients reach the API. Identity is the file with this node's client
	// certificate and key. Only Learn uses these two fields, and it requires both.
	Endpoint string `json:"endpoint,omitempty"`
	Identity string `json:"identity,omitempty"`
	// Status is the path of a Unix socket that writes a Status to each client and closes the connection. Empty means no
	// socket.
	Status string `json:"status,omitempty"`
	// MaxConnections limits the concurrent connections; 0 means 4096. MaxPerSource limits the concurrent connections from
	// one source address other than loopback; 0 means 512.
	MaxConnections int `json:"maxConnections,omitempty"`
	MaxPerSource   int `json:"maxPerSource,omitempty"`
}

// Upstream is an API server.
type Upstream struct {
	Address netip.AddrPort `json:"address"`
	// Name is shown in the log and in the status.
	Name string `json:"name,omitempty"`
	// OwnHost and OwnSite say that the server is on the proxy's host or in the proxy's site. OwnHost implies OwnSite.
	OwnHost bool `json:"ownHost,omitempty"`
	OwnSite bool `json:"ownSite,omitempty"`
}

// Learned is the content of the file that Learn writes: the API servers behind the cluster's Service kubernetes.
// The proxy uses them in addition to Config.Upstreams. If both lists have an address, the configured entry wins.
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

// indented returns a value of this package as indented JSON.
func indented(v any) []byte {
	b, _ := json.MarshalIndent(v, "", "  ") // all types of this package have a JSON form
	return append(b, '\n')
}

// check validates the configuration, and returns all faults.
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
	if c.Endpoint != "" && !isEndpoint(c.Endpoint) {
		errs = append(errs, fmt.Errorf("endpoint %q: want NAME:PORT", c.Endpoint))
	}
	if c.MaxConnections < 0 || c.MaxPerSource < 0 {
		errs = append(errs, errors.New("maxConnections and maxPerSource: want no negative number"))
	}
	return errors.Join(errs...)
}

// isEndpoint reports whether text has the form NAME:PORT, without any other part of a URL.
func isEndpoint(text string) bool {
	host, port, err := net.SplitHostPort(text)
	if err != nil || host == "" || strings.ContainsAny(host, "/?#@ ") {
		return false
	}
	number, err := strconv.ParseUint(port, 10, 16)
	return err == nil && number != 0
}

// checkUpstreams checks the length of a list of servers, and that each address can be dialled and occurs once.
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

// merged returns the configured servers followed by the learned servers, at most maxUpstreams. It skips a learned
// address that is already in the list, or on which the proxy itself listens.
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
