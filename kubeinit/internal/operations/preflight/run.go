package preflight

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// FixFollows separates the cause from its fix in an error of Options.NoAgent.
const FixFollows = "; fix: "

// Options of Run. The zero value of each field but Agent means its default.
type Options struct {
	// Agent returns the command that runs the agent on a host, such as
	// {"/var/lib/kubeinit/bin/kubeinit-0123456789abcdef", "agent", "probe"}. If it is
	// nil, only facts are read.
	Agent func(host string) []string
	// Probes is the number of round trips that are measured for a pair, at most 10000. 0 means 200, so that the 99th
	// percentile rests on two values.
	Probes int
	// Interval is the time between two probes; 0 means 2.5 ms, which is 0.4 Mbit/s in each direction.
	Interval time.Duration
	// Linger is how long an agent waits for the last answers; 0 means a second.
	Linger time.Duration
	// ConnectWait is the timeout of a TCP handshake; 0 means 2.5 s, which allows for the retransmission of one lost SYN.
	ConnectWait time.Duration
	// PerHost is how many measurements a host takes part in at once; 0 means 3.
	PerHost int
	// ProbePort is the agents' UDP port; 0 means firewall.ProbePort.
	ProbePort uint16
	// Timeout is the limit for one pair, and for the preparation of one agent; 0 means 30 s. A pair or an agent that takes
	// longer gets an error in the report, and the others continue.
	Timeout time.Duration
	// FsyncDir is the directory in which the fsync latency is measured; empty means /var/lib/etcd. If the directory does not
	// exist, its nearest existing parent is used.
	FsyncDir string
	// Unreachable has, by host name, the reason why a host is missing in the hosts of Run: the error of Reach, or ErrSkipped.
	Unreachable map[string]error
	// NoAgent has, by host name, the reason why no agent can be started on a host. Run only reads the facts of such a host.
	NoAgent map[string]error
	// Progress is told how many pairs are done. It may be nil, is called from one
	// goroutine at a time and must not block.
	Progress func(done, all int)
}

func (o Options) withDefaults() Options {
	o.Probes = min(cmp.Or(o.Probes, 200), probe.MaxProbes)
	o.Interval = cmp.Or(o.Interval, 2500*time.Microsecond)
	o.Linger = cmp.Or(o.Linger, time.Second)
	o.ConnectWait = cmp.Or(o.ConnectWait, 2500*time.Millisecond)
	o.PerHost = cmp.Or(o.PerHost, 3)
	o.ProbePort = cmp.Or(o.ProbePort, firewall.ProbePort)
	o.Timeout = cmp.Or(o.Timeout, 30*time.Second)
	o.FsyncDir = cmp.Or(o.FsyncDir, "/var/lib/etcd")
	return o
}

// Run reads the facts of all hosts of the inventory, and measures the paths between the nodes and load balancers. A host that
// is only a gateway takes no part in the measurements. The report has an error for each host that is unreachable or
// misbehaves. A host that is missing in hosts counts as unreachable.
//
// If ctx ends before the report is complete, Run returns the error of ctx, and the caller must not use the report.
func Run(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, o Options) (Report, error) {
	if len(inv.Hosts) > probe.MaxPeers {
		return Report{}, fmt.Errorf("%d hosts, at most %d can be measured", len(inv.Hosts), probe.MaxPeers)
	}
	c := &coordinator{inv: inv, hosts: hosts, options: o.withDefaults()}
	began := time.Now()
	c.report = Report{Version: ReportVersion, Cluster: inv.Cluster.Name, Began: began.UTC().Round(0), Hosts: make([]HostReport, len(inv.Hosts))}
	for i, h := range inv.Hosts {
		c.report.Hosts[i] = HostReport{Name: h.Name, Site: h.Site}
	}
	// The facts are read first, so that the agents do not appear among the listening processes.
	c.eachHost(func(i int) { c.gather(ctx, i, hosts[inv.Hosts[i].Name]) })
	if o.Agent != nil {
		c.measureAll(ctx)
	}
	c.report.Took = time.Since(began)
	return c.report, ctx.Err()
}

// coordinator directs the agents during one call of Run, and fills in the report. It identifies a host by the index in
// inv.Hosts, which is also the index in report.Hosts.
type coordinator struct {
	inv     *inventory.Inventory
	hosts   map[string]host.Host
	options Options
	report  Report
	agents  *probe.Group // by index of the host
}

// parallelHosts is the number of hosts that are prepared at the same time. That many SSH sessions can start without waiting
// for each other.
const parallelHosts = 64

// eachHost calls f with the index of each host, with at most parallelHosts calls at a time, and waits for the calls.
func (c *coordinator) eachHost(f func(i int)) {
	var wg sync.WaitGroup
	slots := make(chan struct{}, parallelHosts)
	for i := range c.inv.Hosts {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			f(i)
		})
	}
	wg.Wait()
}

// gather reads the facts of host i into the report, or records why that failed. h is nil for a host without a connection.
func (c *coordinator) gather(ctx context.Context, i int, h host.Host) {
	r := &c.report.Hosts[i]
	if h == nil {
		r.Error = "no connection"
		if err := c.options.Unreachable[r.Name]; err != nil {
			r.setError(err, &c.inv.Hosts[i])
		}
		return
	}
	ctx, cancel := context.WithTimeout(ctx, c.options.Timeout)
	defer cancel()
	gathered, err := facts.Gather(ctx, h)
	var bad *facts.ParseError
	switch {
	case errors.As(err, &bad):
		r.FactsError = bad.Error()
	case errors.Is(err, context.DeadlineExceeded):
		r.Error = fmt.Sprintf("the login succeeded, but reading the host's facts took more than %v; the host or its link may be overloaded", c.options.Timeout)
		return
	case err != nil:
		r.setError(err, &c.inv.Hosts[i])
		return
	}
	r.Facts = gathered
}

// measureAll starts an agent on each usable node and load balancer, gives each agent the addresses and keys of the others,
// and runs all measurements.
func (c *coordinator) measureAll(ctx context.Context) {
	c.agents = probe.NewGroup(len(c.inv.Hosts), c.options.Timeout)
	defer c.agents.Close()
	c.eachHost(func(i int) {
		if c.inv.Hosts[i].InCluster() && c.report.Hosts[i].Error == "" {
			c.startAgent(ctx, i, c.hosts[c.inv.Hosts[i].Name])
		}
	})
	c.eachHost(func(i int) {
		if !c.agents.Started(i) {
			return
		}
		if err := c.agents.Introduce(ctx, i); err != nil {
			c.report.Hosts[i].AgentError = plain(err.Error())
		}
	})
	c.measureOutside(ctx, c.hosts)
	c.measurePairs(ctx)
}

// startAgent starts an agent and has it open its ports.
func (c *coordinator) startAgent(ctx context.Context, i int, h host.Host) {
	r, spec := &c.report.Hosts[i], &c.inv.Hosts[i]
	if err := c.options.NoAgent[r.Name]; err != nil {
		r.AgentError = plain(strings.Replace(err.Error(), r.Name+": ", "", 1))
		r.NoAgent = true
		return
	}
	var meshInterface string // a new member has no filter yet, and its ports must not answer in the provider's LAN
	if r.Facts != nil && r.Facts.Mesh != nil && slices.Contains(c.inv.Members(), spec) {
		meshInterface = r.Facts.Mesh.Interface
	}
	a, err := c.agents.Start(ctx, h, c.options.Agent(r.Name), spec.NodeIP, probe.Setup{
		Self: uint16(i), Addr: spec.NodeIP, ProbePort: c.options.ProbePort, Ports: firewall.ListenPorts(c.inv, spec), FsyncDir: c.options.FsyncDir,
		Interface: meshInterface,
	})
	if err != nil {
		r.AgentError = plain(err.Error())
		return
	}
	r.Agent = &AgentReport{
		ProbePort: a.ProbePort, Listening: a.Listening, Busy: a.Busy, Failed: shorten(a.Failed), Duplicates: a.Duplicates,
		ClockError: short(a.ClockError), Fsync: time.Duration(a.FsyncNanos), FsyncCount: a.FsyncCount, FsyncError: short(a.FsyncError),
		ahead: time.Duration(a.ClockNanos),
	}
}

// short truncates a text from an agent to 200 characters.
func short(s string) string { return fmt.Sprintf("%.200s", s) }

// shorten applies short to each text of the list, in place.
func shorten(list []string) []string {
	for i := range list {
		list[i] = short(list[i])
	}
	return list
}

// Collided reports whether a concurrent run of kubeinit may have disturbed the checks of this host, so that the caller should
// repeat them. There are two signs: another agent listens on a port of the cluster, or this run's agent found its port in use.
func (r *HostReport) Collided() bool {
	if r.Facts != nil {
		for _, l := range r.Facts.Listening {
			for _, s := range firewall.Services() {
				// The binary of an agent is named kubeinit-HASH. MayHold excludes the services that kubeinit itself provides.
				if l.Port == s.Port && strings.HasPrefix(l.Process, "kubeinit-") && !s.MayHold(l.Process) {
					return true
				}
			}
		}
	}
	return probe.PortInUse(r.AgentError)
}
