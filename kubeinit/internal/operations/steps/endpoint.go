package steps

import (
	"net/netip"
	"path"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/haproxy"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/apiproxy"
)

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// Provisioning tools and container hosts rewrite /etc/hosts at boot, so the kubelet's unit
// restores the endpoint's name before each start. The unit starts after network-online.target,
// which cloud-init precedes (cloud-init, systemd/cloud-init.service.tmpl).
const (
	hostsScript     = "/etc/kubeinit/restore-hosts.sh"
	hostsDropIn     = "/etc/systemd/system/kubelet.service.d/20-kubeinit-hosts.conf"
	hostsDropInText = generated + "[Service]\nExecStartPre=-/bin/sh " + hostsScript + "\n"
)

// proxy adds the steps of phase.Proxy for a host, which run before any API server exists.
//
// Nodes reach the API under one name, the endpoint. The steps put that name into /etc/hosts, and start the proxy that
// forwards from there to the API servers. By default, each host runs kubeinit's own proxy, and the name points to the
// loopback address. With inventory.EndpointHAProxy, the name points to HAProxy on the load balancer.
func (b *Builder) proxy(h *inventory.Host) {
	balancer := h.Is(inventory.LoadBalancer)
	if !h.IsNode() && !balancer {
		return
	}
	proxyAddr := loopback
	if b.in.Inventory.Cluster.Endpoint == inventory.EndpointHAProxy {
		proxyAddr = b.in.Inventory.With(inventory.LoadBalancer)[0].NodeIP
	}
	hosts := action.Hosts{
		Mark:    "kubeinit " + b.in.Decisions.Cluster,
		Entries: []action.HostsEntry{{Addr: proxyAddr, Names: []string{b.in.Decisions.Endpoint.Name}}},
	}
	b.steps.Add(phase.Proxy, h.Name, "hosts", hosts)
	if h.IsNode() {
		b.steps.Add(phase.Proxy, h.Name, "hosts-script", action.File{Path: hostsScript, Content: []byte(hosts.RestoreScript())})
		b.steps.Add(phase.Proxy, h.Name, "hosts-dropin", action.File{Path: hostsDropIn, Content: []byte(hostsDropInText)})
	}
	switch {
	case b.in.Inventory.Cluster.Endpoint != inventory.EndpointHAProxy:
		b.ownProxy(h, balancer)
	case balancer:
		b.haproxy(h)
	}
}

// ownProxy adds the steps that run kubeinit's API proxy on a host. On a load balancer, the proxy also listens on the node
// address, for the clients in its LAN.
func (b *Builder) ownProxy(h *inventory.Host, balancer bool) {
	add := func(name string, a phase.Action) { b.steps.Add(phase.Proxy, h.Name, name, a) }
	p := b.in.Program(h.Name)
	add("program", action.Upload{Path: p.Path(), SHA256: p.SHA256, Size: p.Size, Open: p.Open, SkipBackup: true})
	c := apiproxy.Config{
		Listen:  []netip.AddrPort{netip.AddrPortFrom(loopback, plan.ProxyPort)},
		Learned: apiproxy.LearnedFile,
		CA:      "/etc/kubernetes/pki/ca.crt",
		Status:  apiproxy.StatusSocket,
	}
	if balancer {
		c.Listen = append(c.Listen, netip.AddrPortFrom(h.NodeIP, plan.ProxyPort))
	}
	for _, cp := range b.controlPlanes() {
		c.Upstreams = append(c.Upstreams, apiproxy.Upstream{
			Address: netip.AddrPortFrom(cp.NodeIP, kubeadm.APIPort), Name: cp.Name,
			OwnHost: cp.Name == h.Name, OwnSite: cp.Site == h.Site,
		})
	}
	// A node also learns further API servers from the cluster, with the timer of learnTimer.
	if h.IsNode() {
		c.Endpoint = b.in.Decisions.Endpoint.String()
		c.Identity = apiproxy.IdentityFile
	}
	config := action.File{Path: apiproxy.ConfigFile, Content: c.JSON()}
	if h.IsNode() {
		config.Unit = apiproxy.LearnTimer
	}
	add("apiproxy.json", config)
	text, err := apiproxy.Unit(p.Path())
	b.fail(err)
	unit := action.File{Path: apiproxy.UnitFile, Content: []byte(text), Unit: apiproxy.UnitName}
	add("apiproxy.service", unit)
	// systemd creates this directory for units with a dynamic user. With a step of its own, the journal records the directory.
	add("dynamic-uid", action.Directory{Path: "/run/systemd/dynamic-uid"})
	// A change of Version restarts the unit. The proxy notices changed upstreams without a restart, so Version omits them.
	c.Upstreams = nil
	add("apiproxy", action.Unit{
		Name: apiproxy.UnitName, Files: []action.File{unit}, Version: string(c.JSON()),
		Enabled: action.Yes, Active: action.Yes,
	})
	if h.IsNode() { // other hosts have no client certificate for the API
		b.learnTimer(h, config)
	}
}

// learnTimer adds the steps for the timer with which a node asks the cluster every minute for its API servers. The proxy
// thus learns the API servers that its configuration lacks.
// config is the proxy's configuration file.
func (b *Builder) learnTimer(h *inventory.Host, config action.File) {
	add := func(name string, a phase.Action) { b.steps.Add(phase.Proxy, h.Name, name, a) }
	service, timer, err := apiproxy.LearnUnits(b.in.Program(h.Name).Path())
	b.fail(err)
	add("learned", action.Command{
		Name:   "file of learned API servers",
		Unless: []string{"test", "-e", apiproxy.LearnedFile},
		Do:     [][]string{{"install", "-m", "0644", "/dev/null", apiproxy.LearnedFile}},
		// At the time of the rollback, the unit file is gone, but the service may still be running.
		Rollback: [][]string{{"sh", "-c", "systemctl stop " + apiproxy.LearnService + " 2>/dev/null; rm -f " + apiproxy.LearnedFile + " " + apiproxy.LearnedFile + ".new"}},
	})
	files := []action.File{
		{Path: apiproxy.LearnServiceFile, Content: []byte(service), Unit: apiproxy.LearnTimer},
		{Path: apiproxy.LearnTimerFile, Content: []byte(timer), Unit: apiproxy.LearnTimer},
	}
	for _, f := range files {
		add(path.Base(f.Path), f)
	}
	add("learn", action.Unit{Name: apiproxy.LearnTimer, Files: append(files, config), Enabled: action.Yes, Active: action.Yes})
}

const haproxyUnit = "haproxy.service"

// haproxy runs HAProxy on the load balancer.
func (b *Builder) haproxy(h *inventory.Host) {
	c := haproxy.Config{Listen: []netip.Addr{h.NodeIP}}
	for _, cp := range b.controlPlanes() {
		c.Servers = append(c.Servers, haproxy.Server{Name: cp.Name, Address: cp.NodeIP})
	}
	text, err := haproxy.Render(c)
	b.fail(err)
	file := action.File{Path: haproxy.File, Content: text, Validate: haproxy.Validate(), Unit: haproxyUnit}
	b.steps.Add(phase.Proxy, h.Name, "program", action.Preinstalled(action.Program{Args: []string{"haproxy", "-v"}, Want: "HAProxy"}))
	b.steps.Add(phase.Proxy, h.Name, "haproxy.cfg", file)
	// HAProxy leaves files behind when it stops, and its unit starts network-online.target. This step records which of the
	// two units were already active, so that its rollback cleans up only after the units that kubeinit has started.
	const before = journal.Dir + "/haproxy-before"
	b.steps.Add(phase.Proxy, h.Name, "traces", action.Command{
		Name:   "what HAProxy leaves",
		Unless: []string{"test", "-e", before},
		Do:     [][]string{{"sh", "-c", "for u in haproxy.service network-online.target; do systemctl is-active --quiet $u && echo $u; done > " + before + "; true"}},
		Rollback: [][]string{{"sh", "-c", "grep -q haproxy.service " + before + " || rm -f /run/haproxy.pid /run/haproxy-master.sock /var/lib/haproxy/dev/log; " +
			"grep -q network-online.target " + before + " || " + stopOnlineTarget + "; rm -f " + before}},
	})
	b.steps.Add(phase.Proxy, h.Name, "haproxy", action.Unit{
		Name: haproxyUnit, Files: []action.File{file}, Reloads: true, Enabled: action.Yes, Active: action.Yes,
	})
}
