package apiproxy

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// timing holds the proxy's intervals and timeouts, so that tests can shorten them.
type timing struct {
	poll           time.Duration // between two reads of the files
	busyInterval   time.Duration // between probes of a server that is in use, is the best, or is not ready
	idleInterval   time.Duration // between probes of the other servers
	probeTimeout   time.Duration // for the answer to a probe on an existing connection
	connectTimeout time.Duration // for a probe's new connection, and as long again for its first answer
	dial           time.Duration // for one dial for a client
	allDials       time.Duration // for all dials for a client
	stagger        time.Duration // the minimum wait for a dial before the next server is dialled too
	hung           time.Duration // after which a server that is silent or not ready loses its connections
	halfClosed     time.Duration // how long a connection may stay half-closed
	drain          time.Duration // how long connections get to end by themselves when Run stops
}

// defaults is the timing outside tests. A failed server is detected after at most busyInterval + probeTimeout +
// connectTimeout = 3.7 s. connectTimeout allows for one lost SYN, which is retransmitted after a second.
var defaults = timing{
	poll: 2 * time.Second, busyInterval: time.Second, idleInterval: 3 * time.Second,
	probeTimeout: 1200 * time.Millisecond, connectTimeout: 1500 * time.Millisecond,
	dial: 2200 * time.Millisecond, allDials: 4500 * time.Millisecond, stagger: 250 * time.Millisecond,
	hung: 10 * time.Second, halfClosed: 5 * time.Minute, drain: 2 * time.Second,
}

// keepAlive finds peers that are gone after about half a minute of silence.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3}

// proxy is the state of one call of Run. Run reads three files at every timing.poll: the configuration, the learned
// servers and the CA. It applies what has changed while it keeps serving. Only a new path of the status socket
// needs a restart.
type proxy struct {
	path   string // of the configuration
	log    *slog.Logger
	timing timing
	dial   func(ctx context.Context, network, address string) (net.Conn, error)

	group    sync.WaitGroup                // the goroutines that Run waits for
	order    atomic.Pointer[[]*upstream]   // the servers, best first; immutable once published
	roots    atomic.Pointer[x509.CertPool] // the cluster's CA; nil while it is not known
	accepted atomic.Int64                  // connections that were admitted
	refused  atomic.Int64                  // connections that exceeded a limit
	failed   atomic.Int64                  // connections for which no server was reachable

	mu        sync.Mutex  // guards what follows and the fields of upstreams
	config    Config      // written by the goroutine of Run only, which reads it without mu
	configErr error       // why the current configuration file is not in use
	listenErr error       // why some listeners could not be opened
	upstreams []*upstream // the configured servers, then the learned servers
	listeners map[netip.AddrPort]net.Listener
	clients   map[*session]struct{}
	sources   map[netip.Addr]int // the number of sessions from each source address
	// lastLimitWarning is when the proxy last logged that it refuses connections.
	lastLimitWarning time.Time

	// Only the goroutine of Run uses these.
	raw    [3][]byte // the content of each file when it was last loaded; see rawConfig
	loaded bool      // a valid configuration has been loaded
}

// These are the indexes of proxy.raw.
const (
	rawConfig = iota
	rawLearned
	rawCA
)

// Run serves until ctx ends, then closes everything and returns nil. It returns an error if it cannot start,
// because the file is invalid or it can listen on none of the addresses. Later errors are logged and shown in the
// status, and the previous configuration stays in use. Run keeps retrying an address on which it cannot listen. A
// nil logger logs nothing.
func Run(ctx context.Context, path string, logger *slog.Logger) error {
	return newProxy(path, logger).run(ctx, func() { notify(os.Getenv("NOTIFY_SOCKET")) })
}

func newProxy(path string, logger *slog.Logger) *proxy {
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	d := net.Dialer{KeepAliveConfig: keepAlive}
	return &proxy{
		path: path, log: logger, timing: defaults, dial: d.DialContext,
		listeners: map[netip.AddrPort]net.Listener{},
		clients:   map[*session]struct{}{}, sources: map[netip.Addr]int{},
	}
}

// run implements Run. It calls ready as soon as clients can connect.
func (p *proxy) run(ctx context.Context, ready func()) error {
	inner, cancel := context.WithCancel(ctx)
	defer p.stop(cancel)
	if err := p.load(inner); err != nil {
		if !p.listening() {
			return err
		}
		// Some addresses failed, such as ::1 on a host without IPv6. The proxy is still useful on the other addresses.
		p.log.Error("part of the configuration is invalid", "err", err)
	}
	status, err := p.listenStatus()
	if err != nil {
		return err
	}
	if status != nil {
		p.group.Go(func() { p.serveStatus(status) })
		defer status.Close()
	}
	ready()
	tick := time.NewTicker(p.timing.poll)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			if err := p.load(inner); err != nil {
				p.log.Error("configuration is invalid, keeping the previous one", "err", err)
			}
		}
	}
}

// stop closes the listeners, and gives the connections timing.drain to end by themselves. It then cancels the
// goroutines, closes the remaining connections, and waits for the goroutines.
func (p *proxy) stop(cancel context.CancelFunc) {
	p.mu.Lock()
	for _, l := range p.listeners {
		_ = l.Close()
	}
	clear(p.listeners)
	p.mu.Unlock()
	for limit := time.Now().Add(p.timing.drain); p.connections() > 0 && time.Now().Before(limit); {
		pause := time.NewTimer(p.timing.drain / 50)
		<-pause.C
	}
	cancel()
	p.mu.Lock()
	for s := range p.clients {
		s.close()
	}
	p.mu.Unlock()
	p.group.Wait()
}

func (p *proxy) listening() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.listeners) > 0
}

func (p *proxy) connections() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.clients)
}

// load reads the configuration, the learned servers and the CA, and applies them. An invalid configuration stops load
// only at the start. Later, load continues with the previous configuration. An error that persists is returned only the
// first time, so that it is logged once.
func (p *proxy) load(ctx context.Context) error {
	config, changed, err := p.loadConfig()
	if err != nil && !p.loaded {
		return err
	}
	err = p.recordFault(&p.configErr, err)
	learned, learnedChanged := p.loadLearned(config.Learned)
	p.loadCA(config.CA)
	if changed || learnedChanged {
		p.apply(ctx, config, learned)
	}
	p.loaded = true
	listenErr := p.listen(ctx, config.Listen) // runs every time, to retry the addresses that failed
	return errors.Join(err, p.recordFault(&p.listenErr, listenErr))
}

// loadConfig returns the configuration to use, and whether it has changed. If the file is unreadable or invalid,
// loadConfig returns the previous configuration together with the error.
func (p *proxy) loadConfig() (c Config, changed bool, err error) {
	raw, err := readFile(p.path)
	if err != nil {
		return p.config, false, fmt.Errorf("read configuration: %w", err)
	}
	if p.loaded && bytes.Equal(raw, p.raw[rawConfig]) {
		return p.config, false, nil
	}
	if c, err = ParseConfig(raw); err != nil {
		return p.config, false, fmt.Errorf("%s: %w", p.path, err)
	}
	p.raw[rawConfig] = raw
	return c, true, nil
}

// recordFault stores err in *kept for the status. It returns err, or nil if err repeats the error that was stored before.
func (p *proxy) recordFault(kept *error, err error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := *kept
	*kept = err
	if err != nil && old != nil && old.Error() == err.Error() {
		return nil
	}
	return err
}

// loadLearned returns the learned servers, and whether their file has changed. An unreadable or invalid file counts as
// empty, because the configured servers are available in any case.
func (p *proxy) loadLearned(path string) (l Learned, changed bool) {
	var raw []byte
	if path != "" {
		var err error
		raw, err = readFile(path)
		wasReadable := p.raw[rawLearned] != nil // limits the warning to the first failed read
		if err != nil && !errors.Is(err, fs.ErrNotExist) && wasReadable {
			p.log.Warn("learned servers cannot be read", "err", err)
		}
	}
	changed = !bytes.Equal(raw, p.raw[rawLearned])
	p.raw[rawLearned] = raw
	if len(raw) == 0 {
		return Learned{}, changed
	}
	l, err := ParseLearned(raw)
	if err != nil && changed {
		p.log.Warn("learned servers are not usable", "err", err)
	}
	return l, changed
}

// loadCA updates p.roots when the CA file appears, changes or disappears.
func (p *proxy) loadCA(path string) {
	var raw []byte
	if path != "" {
		raw, _ = readFile(path) // the file may not exist yet; probes then accept any certificate
	}
	if bytes.Equal(raw, p.raw[rawCA]) {
		return
	}
	p.raw[rawCA] = raw
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(raw) {
		if len(raw) > 0 {
			p.log.Warn("no certificate in the CA file", "path", path)
		}
		roots = nil
	}
	p.roots.Store(roots)
}

// readFile reads a file of at most maxFile bytes.
func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err == nil && len(b) > maxFile {
		err = fmt.Errorf("%s: more than %d bytes", path, maxFile)
	}
	return b, err
}

// apply replaces the list of servers with the configured and the learned servers. A server that stays keeps its state,
// and a new server gets a goroutine that probes it. The connections to a removed server are closed.
func (p *proxy) apply(ctx context.Context, c Config, l Learned) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.config = c
	old := map[netip.AddrPort]*upstream{}
	for _, u := range p.upstreams {
		old[u.Address] = u
	}
	p.upstreams = nil
	for _, v := range c.merged(l) {
		u, ok := old[v.Address]
		if !ok {
			u = &upstream{
				address: v.Address, wake: make(chan struct{}, 1), state: Unknown, since: time.Now(), sessions: map[*session]struct{}{},
			}
			watching, cancel := context.WithCancel(ctx)
			u.cancel = cancel
			p.group.Go(func() { p.watch(watching, u) })
		}
		u.Upstream = v
		p.upstreams = append(p.upstreams, u)
		delete(old, v.Address)
	}
	for _, u := range old { // only the removed servers are left in old
		u.cancel()
		u.removed = true
		for s := range u.sessions {
			s.close()
		}
	}
	p.orderLocked()
}

// listen opens the listeners for want, and closes all others. The connections of a closed listener stay open. The next
// call of load retries an address that could not be opened.
func (p *proxy) listen(ctx context.Context, want []netip.AddrPort) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	wanted := map[netip.AddrPort]bool{}
	var errs []error
	for _, a := range want {
		wanted[a] = true
		if p.listeners[a] != nil {
			continue
		}
		lc := net.ListenConfig{KeepAliveConfig: keepAlive}
		l, err := lc.Listen(ctx, "tcp", a.String())
		if err != nil {
			errs = append(errs, err)
			continue
		}
		p.listeners[a] = l
		p.log.Info("listening", "endpoint", a)
		p.group.Go(func() { p.accept(ctx, l) })
	}
	for a, l := range p.listeners {
		if !wanted[a] {
			_ = l.Close()
			delete(p.listeners, a)
		}
	}
	return errors.Join(errs...)
}
