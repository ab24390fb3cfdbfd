package preflight

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// cleanReport is what the reference deployment measures when all is well.
func cleanReport(inv *inventory.Inventory) *Report {
	r := &Report{Version: ReportVersion, Cluster: inv.Cluster.Name, Began: time.Unix(1.8e9, 0).UTC(), Took: 4 * time.Second}
	for i := range inv.Hosts {
		h := &inv.Hosts[i]
		gathered, findings := facts.Parse(preflighttest.CleanFacts(h))
		if len(findings) > 0 {
			panic(findings)
		}
		hr := HostReport{Name: h.Name, Site: h.Site, Facts: gathered}
		if h.Is(inventory.Gateway) {
			gathered.Mesh = cleanMesh(inv, h)
		} else {
			hr.Agent = &AgentReport{ProbePort: firewall.ProbePort, Listening: firewall.ListenPorts(inv, h), Fsync: 2 * time.Millisecond, FsyncCount: 128}
		}
		r.Hosts = append(r.Hosts, hr)
	}
	for a := range inv.Hosts {
		for b := range inv.Hosts {
			if a != b && inv.Hosts[a].InCluster() && inv.Hosts[b].InCluster() {
				r.Pairs = append(r.Pairs, cleanPair(inv, &inv.Hosts[a], &inv.Hosts[b]))
			}
		}
	}
	return r
}

func cleanMesh(inv *inventory.Inventory, h *inventory.Host) *facts.Mesh {
	m := &facts.Mesh{Site: h.Site, Gateway: h.Name, MTU: 1420}
	for _, s := range inv.Sites {
		if s.Name == h.Site {
			m.Announced = s.Prefixes
			continue
		}
		m.Routes = append(m.Routes, facts.MeshRoute{Prefix: s.Prefixes[0], Site: s.Name})
		m.Peers = append(m.Peers, facts.MeshPeer{Gateway: s.Gateways[0], Site: s.Name, State: "up", RTT: 20 * time.Millisecond})
	}
	return m
}

func cleanPair(inv *inventory.Inventory, a, b *inventory.Host) Pair {
	rtt, mtu, hops := 400*time.Microsecond, 1500, 0
	if a.Site != b.Site {
		rtt, mtu, hops = 20*time.Millisecond, 1420, 2
	}
	offset := 3 * time.Millisecond
	if inv.Hosts[0].Name > a.Name {
		offset = -offset
	}
	p := Pair{
		From: a.Name, To: b.Name, Sent: 200, Received: 200, Answered: 200,
		RTT: &RTT{Min: rtt, P50: rtt, P90: rtt * 11 / 10, P99: rtt * 12 / 10, Max: rtt * 2},
		MTU: mtu, Assumed: mtu, Link: 1500, Hops: hops, Offset: &offset, OffsetError: rtt / 2, SeenAs: a.NodeIP,
	}
	for _, port := range firewall.DialPorts(inv, a, b) {
		p.Ports = append(p.Ports, probe.PortCheck{Port: port, State: probe.PortOpen, Agent: true, SeenAs: a.NodeIP})
	}
	return p
}

func TestCleanReportHasNoFindings(t *testing.T) {
	inv := preflighttest.Inventory()
	if got := Findings(cleanReport(inv), inv); len(got) != 0 {
		t.Errorf("findings of a clean report: %+v", got)
	}
	inv.Cluster.Endpoint = inventory.EndpointHAProxy
	if got := Findings(cleanReport(inv), inv); len(got) != 0 {
		t.Errorf("findings of a clean report with haproxy: %+v", got)
	}
}

// scenario is what a row changes.
type scenario struct {
	inv *inventory.Inventory
	r   *Report
}

func (x *scenario) facts(host string) *facts.Facts { return x.r.Host(host).Facts }

// pairs calls f for the directions that match, "*" being any host and "s10" any of a site.
func (x *scenario) pairs(from, to string, f func(*Pair)) {
	match := func(pattern, host string) bool {
		return pattern == "*" || pattern == host || pattern == x.inv.Host(host).Site
	}
	for i := range x.r.Pairs {
		if p := &x.r.Pairs[i]; match(from, p.From) && match(to, p.To) {
			f(p)
		}
	}
}

func (x *scenario) both(a, b string, f func(*Pair)) {
	x.pairs(a, b, f)
	if a != b {
		x.pairs(b, a, f)
	}
}

func setPort(port uint16, s probe.PortState) func(*Pair) {
	return func(p *Pair) {
		for i := range p.Ports {
			if p.Ports[i].Port == port {
				p.Ports[i] = probe.PortCheck{Port: port, State: s, Agent: true}
			}
		}
	}
}

func setLoss(received int) func(*Pair) { return func(p *Pair) { p.Received = received } }

func cut(p *Pair) {
	p.Sent, p.Received, p.Answered, p.RTT, p.MTU, p.Assumed, p.Link, p.Hops, p.Offset = 20, 0, 0, nil, 0, 0, 0, -1, nil
	for i := range p.Ports {
		p.Ports[i] = probe.PortCheck{Port: p.Ports[i].Port, State: probe.PortFiltered, Agent: true}
	}
}

func skew(by time.Duration) func(x *scenario) {
	return func(x *scenario) {
		x.pairs("*", "node03", func(p *Pair) { d := *p.Offset + by; p.Offset = &d })
		x.pairs("node03", "*", func(p *Pair) { d := *p.Offset - by; p.Offset = &d })
	}
}

func TestFindings(t *testing.T) {
	const (
		fault, warning, note = SeverityError, SeverityWarning, SeverityNote
	)
	prefix, addr := netip.MustParsePrefix, netip.MustParseAddr
	for _, tt := range []struct {
		name     string
		inject   func(x *scenario)
		id       string
		severity Severity
		hosts    string // comma separated; empty: not compared
		text     string // part of the text
		fix      string // part of the fix
	}{
		{"host not reached", func(x *scenario) {
			*x.r.Host("node01") = HostReport{Name: "node01", Site: "s20", Error: "dial: timeout"}
		},
			"host-unreachable", fault, "node01", "dial: timeout", "ssh 192.168.20.101"},
		{"host missing in the report", func(x *scenario) { x.r.Hosts = x.r.Hosts[:len(x.r.Hosts)-1] }, "host-unreachable", fault, "node04", "not checked", "ssh"},
		{"agent does not come up", func(x *scenario) {
			x.r.Host("lb").Agent, x.r.Host("lb").AgentError = nil, "exec format error"
			x.both("lb", "*", func(p *Pair) { *p = Pair{From: p.From, To: p.To, Hops: -1, Error: "no agent runs on lb"} })
		}, "agent-failed", fault, "lb", "exec format error", "agent probe"},
		{"address missing, so no agent", func(x *scenario) {
			x.facts("node01").Addresses = nil
			x.r.Host("node01").Agent, x.r.Host("node01").AgentError = nil, "cannot assign requested address"
			x.both("node01", "*", func(p *Pair) { *p = Pair{From: p.From, To: p.To, Hops: -1, Error: "no agent runs on node01"} })
		}, "address-missing", fault, "node01", "192.168.20.101", "ip -brief"},
		{"facts not understood", func(x *scenario) { x.r.Host("lb").FactsError = "line 3: cpus" }, "facts-unreadable", warning, "lb", "line 3", "iproute2"},
		{"port refused", func(x *scenario) { x.pairs("master01", "master02", setPort(2380, probe.PortRefused)) },
			"port-refused", fault, "master01,master02", "TCP port 2380 is refused from master01 to master02", "on master02: nft insert rule inet filter input ip saddr { 192.168.10.101 } tcp dport 2380 accept"},
		{"port filtered", func(x *scenario) { x.pairs("master03", "node04", setPort(10250, probe.PortFiltered)) },
			"port-filtered", fault, "master03,node04", "from master03 to node04", "tcp dport 10250"},
		{"port filtered on one host", func(x *scenario) { x.pairs("*", "master02", setPort(6443, probe.PortFiltered)) },
			"port-filtered", fault, "master02", "from all other hosts to master02", "on master02"},
		{"port filtered between sites", func(x *scenario) { x.pairs("s20", "s10", setPort(6443, probe.PortFiltered)) },
			"port-filtered", fault, "master01,master02,master03,node01,node02", "from site s20 to site s10", "tcp dport 6443 accept   # or in the forward chain of gw10 and gw20, or of a router in between;"},
		{"port filtered at a site", func(x *scenario) {
			x.pairs("s20", "s10", setPort(6443, probe.PortFiltered))
			x.pairs("s30", "s10", setPort(6443, probe.PortFiltered))
		},
			"port-filtered", fault, "", "from all other sites to site s10", "{ 192.168.20.101, 192.168.20.102, 192.168.30.101, 192.168.30.102 }"},
		{"port filtered everywhere", func(x *scenario) { x.pairs("*", "*", setPort(10250, probe.PortFiltered)) }, "port-filtered", fault, "", "between all hosts", "dport 10250"},
		{"no connectivity in a site", func(x *scenario) { x.both("s20", "s20", cut) }, "path-missing", fault, "node01,node02", "between node01 and node02", "ping"},
		{"loss in a site", func(x *scenario) { x.pairs("s10", "s10", setLoss(100)) }, "loss-both-ways", fault, "lb,master01,master02,master03", "between the hosts of site s10", "mtr"},
		{"port unreachable", func(x *scenario) { x.pairs("node01", "master01", setPort(6443, probe.PortUnreachable)) }, "port-unreachable", fault, "master01,node01", "6443", "on master01"},
		{"port without an answer", func(x *scenario) { x.pairs("node01", "master01", setPort(6443, probe.PortSilent)) }, "port-silent", warning, "master01,node01", "overloaded", "traceroute"},
		{"port answered by others", func(x *scenario) { x.pairs("node01", "master01", setPort(6443, probe.PortForeign)) }, "port-foreign", fault, "master01,node01", "another program", "traceroute"},
		{"port in use", func(x *scenario) {
			x.facts("master01").Listening = append(x.facts("master01").Listening, facts.Listener{Addr: netip.IPv4Unspecified(), Port: 6443, Process: "nginx"})
		}, "port-in-use", fault, "master01", "port 6443, which the API server needs, in use by nginx", "ss -Htlnp sport = :6443"},
		{"port in use by something hidden", func(x *scenario) { x.r.Host("node02").Agent.Busy = []uint16{10250} }, "port-in-use", fault, "node02", "10250", "ss"},
		{"local port in use", func(x *scenario) {
			x.facts("node01").Listening = append(x.facts("node01").Listening, facts.Listener{Addr: addr("127.0.0.1"), Port: 7443, Process: "java"})
		}, "port-in-use", fault, "node01", "7443", "ss"},
		{"loss one way", func(x *scenario) { x.pairs("node01", "node03", setLoss(150)) }, "loss-one-way", fault, "node01,node03", "up to 25 % of the packets are lost in one direction only, from node01 to node03", "mtr"},
		{"a bit of loss one way", func(x *scenario) { x.pairs("node01", "node03", setLoss(190)) }, "loss-one-way", warning, "node01,node03", "up to 5 %", "mtr"},
		{"loss both ways", func(x *scenario) { x.both("node01", "node03", setLoss(150)) }, "loss-both-ways", fault, "node01,node03", "in both directions, between node01 and node03", "mtr"},
		{"a bit of loss both ways between sites", func(x *scenario) { x.both("s20", "s30", setLoss(190)) }, "loss-both-ways", warning, "node01,node02,node03,node04", "between site s20 and site s30", "mtr"},
		{"much loss one way, a bit back", func(x *scenario) {
			x.pairs("node01", "node03", setLoss(100))
			x.pairs("node03", "node01", setLoss(190))
		},
			"loss-both-ways", fault, "node01,node03", "up to 50 %", "mtr"},
		{"loss of everything one way", func(x *scenario) {
			x.both("node01", "node03", cut)
			x.pairs("node03", "node01", func(p *Pair) { p.Received = 20 })
		}, "loss-one-way", fault, "node01,node03", "all packets are lost in one direction only, from node01 to node03", "mtr"},
		{"nothing passes", func(x *scenario) { x.both("node01", "node03", cut) }, "path-missing", fault, "node01,node03", "no connectivity between node01 and node03", "ip route get 192.168.30.101"},
		{"no connectivity between sites", func(x *scenario) { x.both("s20", "s30", cut) }, "path-missing", fault, "node01,node02,node03,node04", "no connectivity between site s20 and site s30", "ip route get"},
		{"a site is cut off", func(x *scenario) { x.both("s20", "s30", cut); x.both("s10", "s30", cut) }, "path-missing", fault, "", "no connectivity between site s30 and all other sites", "ip route get"},
		{"a host is cut off", func(x *scenario) {
			x.both("node04", "*", cut)
			x.pairs("node04", "*", func(p *Pair) { p.SendError = "network is unreachable" })
		}, "path-missing", fault, "node04", "between node04 and all other hosts", "ip route get"},
		{"datagrams filtered", func(x *scenario) {
			x.pairs("master01", "node01", func(p *Pair) { ports := p.Ports; cut(p); p.Ports = ports; p.Ports[0].State = probe.PortOpen })
		}, "probe-filtered", warning, "master01,node01", "UDP port 7443", "udp dport 7443"},
		{"pair not measured", func(x *scenario) {
			x.both("node01", "node03", func(p *Pair) { *p = Pair{From: p.From, To: p.To, Hops: -1, Error: "100% silent"} })
		},
			"pair-unmeasured", warning, "node01,node03", "100% silent", "kubeinit check"},
		{"reordering", func(x *scenario) { x.pairs("node01", "node03", func(p *Pair) { p.Reordered = 20 }) }, "reordering", warning, "node01,node03", "reordered", "ECMP"},
		{"slow for etcd", func(x *scenario) { x.both("master01", "master02", func(p *Pair) { p.RTT.P50 = 60 * time.Millisecond }) },
			"etcd-rtt-high", warning, "master01,master02", "60ms between master01 and master02", "acceptSlow"},
		{"too slow for etcd", func(x *scenario) { x.both("s10", "s10", func(p *Pair) { p.RTT.P50 = 130 * time.Millisecond }) },
			"etcd-rtt-high", fault, "master01,master02,master03", "130ms between all hosts", "acceptSlow"},
		{"too slow for etcd and accepted", func(x *scenario) {
			x.inv.Cluster.Etcd.AcceptSlow = true
			x.both("master01", "master02", func(p *Pair) { p.RTT.P50 = 130 * time.Millisecond })
		}, "etcd-rtt-high", warning, "master01,master02", "130ms", "one site"},
		{"MTU too small one way", func(x *scenario) { x.pairs("s20", "s30", func(p *Pair) { p.MTU = 1300 }) },
			"mtu-one-way", fault, "node01,node02,node03,node04", "longer than 1300 bytes are silently dropped from site s20 to site s30", "mtu 1300"},
		{"MTU black hole", func(x *scenario) { x.both("node01", "node03", func(p *Pair) { p.MTU = 1300 }) },
			"mtu-black-hole", fault, "node01,node03", "between node01 and node03", "fragmentation needed"},
		{"MTU small", func(x *scenario) { x.pairs("node01", "node03", func(p *Pair) { p.MTU, p.Assumed = 1000, 1000 }) },
			"mtu-small", fault, "node01,node03", "longer than 1000", "mtu 1000"},
		{"clock ahead", skew(5 * time.Second), "clock-skew", fault, "node03", "5s ahead of", "on node03: timedatectl"},
		{"clock behind", skew(-time.Hour), "clock-skew", fault, "node03", "1h0m0s behind", "date -s"},
		{"clock unknown", func(x *scenario) { x.r.Host("lb").Agent.ClockError = "run date" }, "clock-unknown", warning, "lb", "run date", "date"},
		{"duplicate address", func(x *scenario) { x.r.Host("node01").Agent.Duplicates = []string{"02:00:00:00:00:99"} },
			"address-duplicate", fault, "node01", "192.168.20.101 with another machine on its LAN, 02:00:00:00:00:99", "ip neigh"},
		{"duplicate address of IPv6", func(x *scenario) {
			f := x.facts("node01")
			for i := range f.Addresses {
				f.Addresses[i].Refused = f.Addresses[i].Prefix.Addr() == addr("192.168.20.101")
			}
		}, "address-duplicate", fault, "node01", "refused", "eth0"},
		{"address missing", func(x *scenario) { x.facts("node01").Addresses = x.facts("node01").Addresses[:1] }, "address-missing", fault, "node01", "no interface with its nodeIP 192.168.20.101", "ip -brief address"},
		{"address not announced", func(x *scenario) { x.facts("gw20").Mesh.Announced = []netip.Prefix{prefix("192.168.20.0/26")} },
			"address-not-announced", fault, "node01,node02", "no gateway announces a route to 192.168.20.101", "announce:"},
		{"source rewritten", func(x *scenario) { x.pairs("s20", "s10", func(p *Pair) { p.SeenAs = addr("192.168.10.1") }) },
			"source-rewritten", fault, "", "from site s20 to site s10 arrive with the source address 192.168.10.1 instead of 192.168.20.101", "masquerad"},
		{"source rewritten for TCP", func(x *scenario) {
			x.pairs("node01", "master01", func(p *Pair) { p.Ports[0].SeenAs = addr("192.168.10.1") })
		},
			"source-rewritten", fault, "master01,node01", "NAT", "192.168.10.1"},
		{"asymmetric route", func(x *scenario) { x.pairs("node01", "node03", func(p *Pair) { p.Hops = 4 }) },
			"route-asymmetric", warning, "node01,node03", "hops from node01 to node03: 4, back: 2", "traceroute"},
		{"swap", func(x *scenario) { x.withOldKernel("node01").Swap = []string{"/dev/sda2 1000"} },
			"swap-on", fault, "node01", "/dev/sda2", "on node01: swapoff -a"},
		{"swap on zram", func(x *scenario) {
			f := x.withOldKernel("node01")
			f.Swap, f.SwapUnits = []string{"/dev/zram0 1000"}, []facts.SwapUnit{{Name: "dev-zram0.swap", File: "/run/systemd/generator/dev-zram0.swap"}, {Name: "swapfile.swap", File: "/etc/systemd/system/swapfile.swap"}}
		}, "swap-on", fault, "node01", "/dev/zram0", "on node01: swapoff -a && systemctl mask 'dev-zram0.swap' && systemctl disable 'swapfile.swap'"},
		{"swap of a Raspberry Pi", func(x *scenario) {
			f := x.withOldKernel("node01")
			f.Swap, f.Units["dphys-swapfile"] = []string{"/var/swap 1000"}, facts.Unit{Active: "active", Enabled: "enabled"}
		}, "swap-on", fault, "node01", "/var/swap", "on node01: systemctl disable --now dphys-swapfile && swapoff -a"},
		{"cgroup v1", func(x *scenario) { x.facts("node01").CgroupVersion = 1 }, "cgroup-v1", fault, "node01", "cgroup v1", "unified_cgroup_hierarchy"},
		{"cgroup v1 allowed", func(x *scenario) { x.facts("node01").CgroupVersion = 1; x.inv.Cluster.AllowCgroupV1 = true }, "cgroup-v1", note, "node01", "accepts", "findmnt /sys/fs/cgroup"},
		{"controller missing", func(x *scenario) { x.facts("node01").Controllers = []string{"cpu", "cpuset", "pids"} }, "cgroup-controller-missing", fault, "node01", "memory", "cgroup_disable=memory"},
		{"controller missing on a Raspberry Pi", func(x *scenario) {
			f := x.facts("node01")
			f.Controllers, f.BootFile = []string{"cpu", "cpuset", "pids"}, "/boot/firmware/cmdline.txt"
		}, "cgroup-controller-missing", fault, "node01", "memory", "sed -i '1s/$/ cgroup_enable=memory/' /boot/firmware/cmdline.txt && reboot"},
		{"kernel too old for nftables", func(x *scenario) { x.facts("node01").Kernel = "5.10.0-28-amd64" }, "kernel-old", fault, "node01", "want 5.13 or later", "mode: iptables"},
		{"kernel too old for kubeadm", func(x *scenario) {
			x.facts("node01").Kernel, x.inv.Cluster.KubeProxy.Mode = "4.18.0-553.el8", inventory.KubeProxyIPTables
		}, "kernel-old", warning, "node01", "want 4.19 or later", "install a kernel"},
		{"policies without a queue", func(x *scenario) {
			x.inv.Cluster.NetworkPolicy = true
			x.facts("node01").Modules["nft_queue"] = "missing"
		}, "module-missing", fault, "node01", "NetworkPolicies", "modprobe nft_queue"},
		{"module missing", func(x *scenario) { x.facts("node01").Modules["overlay"] = "missing" }, "module-missing", fault, "node01", "overlay", "modprobe overlay"},
		{"package missing", func(x *scenario) { delete(x.facts("node01").Versions, "runc") }, "package-missing", fault, "node01", "no runc", "apt-get install runc"},
		{"minimal image", func(x *scenario) { delete(x.facts("node01").Versions, "losetup") }, "package-missing", fault, "node01", "no losetup: kubelet attaches block volumes", "apt-get install mount"},
		{"package of another version", func(x *scenario) { x.facts("node01").Versions["kubelet"] = "1.36.4" }, "package-version", fault, "node01", "kubelet 1.36.4, and the inventory says 1.37", "kubelet=1.37"},
		{
			"old containerd", func(x *scenario) { x.facts("node01").Versions["containerd"] = "1.7.28" },
			"containerd-old", warning, "node01", "1.7.28, and upstream no longer supports containerd 1", "containerd 2.0",
		},
		{"leftovers", func(x *scenario) { x.facts("node01").Leftovers = []string{"/etc/kubernetes/kubelet.conf"} }, "leftovers", fault, "node01", "/etc/kubernetes/kubelet.conf", "kubeadm reset"},
		{"same host name", func(x *scenario) { x.facts("node01").Hostname = "node02" }, "hostname-duplicate", warning, "node01,node02", "have the same host name, node02", "set-hostname"},
		{"same machine ID", func(x *scenario) { x.facts("node01").MachineID = x.facts("node04").MachineID }, "machine-id-duplicate", fault, "node01,node04", "machine ID", "systemd-machine-id-setup"},
		{"same hardware UUID", func(x *scenario) { x.facts("node01").UUID = x.facts("node04").UUID }, "uuid-duplicate", warning, "node01,node04", "UUID", "virtual machine"},
		{"same MAC address", func(x *scenario) { x.facts("node01").MACs["eth0"] = x.facts("node02").MACs["eth0"] }, "mac-duplicate", warning, "node01,node02", "MAC address", "virtual machine"},
		{"foreign forward drop", func(x *scenario) {
			x.facts("gw20").ForwardDrops = []facts.Chain{{Family: "ip", Table: "filter", Chain: "FORWARD"}}
		},
			"firewall-forward-drop", fault, "gw20", "chain FORWARD of table ip filter drops or rejects by default", "iptables -I FORWARD -s 10.128.0.0/14 -j ACCEPT && iptables -I FORWARD -d 10.128.0.0/14 -j ACCEPT && iptables -I FORWARD -s 192.168.20.0/24 -j ACCEPT"},
		{"port filtered on the path", func(x *scenario) {
			x.facts("node04").InputFilters = nil
			x.pairs("master03", "node04", setPort(10250, probe.PortFiltered))
		}, "port-filtered", fault, "master03,node04", "", "allow TCP port 10250 from 192.168.10.103 to node04 in the forward chain of gw10 and gw30"},
		{"SELinux", func(x *scenario) { x.withFacts("node01", "selinux\t1") }, "selinux-enforcing", fault, "node01", "permissive", "setenforce 0"},
		{"cloud-init", func(x *scenario) { x.withFacts("node01", "cloudinit\thosts") }, "hosts-rewritten", note, "node01", "cloud-init", "kubeinit apply"},
		{"proxy for logins only", func(x *scenario) { x.withFacts("node01", "proxy\tunused") }, "proxy-unused", warning, "node01", "containerd", "httpProxy: of site s20"},
		{"CNI plug-ins missing", func(x *scenario) { x.withFacts("node01", "noplugin\tbridge", "noplugin\tportmap") },
			"package-missing", fault, "node01", "no bridge and portmap in /opt/cni/bin", "ln -sf /usr/lib/cni/bridge /usr/lib/cni/portmap /opt/cni/bin/"},
		{"existing containerd with cgroupfs", func(x *scenario) {
			x.withFacts("node01", "cgroupfs\tcontainerd")
			x.withFacts("node02", "cgroupfs\tcontainerd")
			x.inv.Host("node01").Containerd = inventory.ContainerdExisting
		}, "containerd-cgroupfs", warning, "node01", "SystemdCgroup", "restart containerd"},
		{"little memory", func(x *scenario) { x.facts("master01").Memory = 1 << 30 }, "memory-small", fault, "master01", "1024 MiB of memory, and its roles need 1700", "free -m"},
		{"one CPU", func(x *scenario) { x.facts("master01").CPUs = 1 }, "cpu-few", fault, "master01", "1 CPU", "nproc"},
		{"disk of a running node", func(x *scenario) {
			x.facts("node01").DiskFree = 4 << 30
			x.facts("node01").Member = true
		}, "disk-full", SeverityWarning, "node01", "4.0 GiB free", "df -h"},
		{"full disk", func(x *scenario) { x.facts("node01").DiskFree = 3 << 30 }, "disk-full", fault, "node01", "3.0 GiB free", "df -h"},
		{"slow disk", func(x *scenario) { x.r.Host("master01").Agent.Fsync = 40 * time.Millisecond }, "fsync-slow", warning, "master01", "40ms", "fio"},
		{"full disk of etcd", func(x *scenario) {
			x.facts("master01").Filesystems = []facts.Filesystem{{Path: "/var/lib/etcd", Size: 8 << 30, Free: 1 << 30}}
			x.facts("node01").Filesystems = []facts.Filesystem{{Path: "/var/lib/etcd", Size: 8 << 30, Free: 1 << 30}, {Path: "/var/lib/kubelet", Size: 8 << 30, Free: 2 << 30}}
		}, "disk-full", fault, "master01", "1.0 GiB free in /var/lib/etcd, a file system of its own, and 2.0 are needed", "du -xsh /var/lib/etcd"},
		{"containerd stopped", func(x *scenario) {
			x.facts("node01").Units["containerd"] = facts.Unit{Active: "inactive", Enabled: "enabled"}
		},
			"containerd-down", warning, "node01", "inactive; apply starts it", "systemctl enable --now containerd"},
		{"containerd masked", func(x *scenario) {
			x.facts("node01").Units["containerd"] = facts.Unit{Active: "inactive", Enabled: "masked"}
		},
			"containerd-down", fault, "node01", "its unit is masked", "systemctl unmask containerd"},
		{"existing containerd stopped", func(x *scenario) {
			x.inv.Cluster.Containerd.Mode = inventory.ContainerdExisting
			x.facts("node01").Units["containerd"] = facts.Unit{Active: "failed", Enabled: "enabled"}
		}, "containerd-down", fault, "node01", "it is failed", "journalctl -u containerd"},
		{"program not put there", func(x *scenario) {
			r := x.r.Host("lb")
			r.Agent, r.AgentError, r.NoAgent = nil, "upload kubeinit: no space left on device", true
			x.both("lb", "*", func(p *Pair) { *p = Pair{From: p.From, To: p.To, Hops: -1, Error: "no agent runs on lb"} })
		}, "agent-failed", fault, "lb", "no space left", "df -h /var/lib/kubeinit"},
		{"datagrams filtered at a worker", func(x *scenario) {
			x.pairs("*", "node03", func(p *Pair) { ports := slices.Clone(p.Ports); cut(p); p.Ports = ports })
		}, "probe-filtered", warning, "node03", "from all other hosts to node03", "udp dport 7443"},
		{"loss looks like closed ports and small packets", func(x *scenario) {
			x.both("master01", "node03", func(p *Pair) { p.Received, p.MTU = 120, 575 })
			x.pairs("node03", "master01", setPort(6443, probe.PortFiltered))
			x.pairs("master01", "node03", setPort(10250, probe.PortForeign))
		}, "loss-both-ways", fault, "master01,node03", "up to 40 %", "mtr"},
		{"gateways apart", func(x *scenario) {
			x.facts("gw20").Mesh.Peers[1].State, x.facts("gw30").Mesh.Peers[1].State = "unreachable", "unreachable"
			x.both("s20", "s30", cut)
		}, "mesh-no-route", fault, "gw20,gw30", "gw20 of site s20 and gw30 of site s30 do not reach each other", "on gw20: meshd status && meshd ping gw30"},
		{"gateways apart that have other names in the mesh", func(x *scenario) {
			for _, g := range []string{"gw10", "gw20", "gw30"} {
				m := x.facts(g).Mesh
				m.Gateway = "m" + m.Gateway
				for i := range m.Peers {
					m.Peers[i].Gateway, m.Peers[i].Site = "m"+m.Peers[i].Gateway, "m"+m.Peers[i].Site
				}
				for i := range m.Routes {
					m.Routes[i].Site = "m" + m.Routes[i].Site
				}
			}
			x.facts("gw20").Mesh.Peers[1].State, x.facts("gw30").Mesh.Peers[1].State = "unreachable", "unreachable"
		}, "mesh-no-route", fault, "gw20,gw30", "do not reach each other", "meshd ping mgw30"},
		{"address not announced, so nothing passes", func(x *scenario) {
			x.facts("gw20").Mesh.Announced = []netip.Prefix{prefix("192.168.20.102/32")}
			x.both("node01", "s10", cut)
			x.both("node01", "s30", cut)
		}, "address-not-announced", fault, "node01", "192.168.20.101", "announce:"},
		{"forward drop that accepts one way", func(x *scenario) {
			c := facts.Chain{Family: "inet", Table: "filter", Chain: "forward"}
			x.facts("node01").ForwardDrops = []facts.Chain{c}
			x.facts("node01").ForwardAccepts = []facts.ForwardAccept{{Chain: c, Source: true, Prefix: prefix("10.0.0.0/8")}, {Chain: c, Source: false, Prefix: prefix("10.128.0.0/16")}}
		}, "firewall-forward-drop", fault, "node01", "chain forward", "on node01: nft insert rule inet filter forward ip daddr 10.128.0.0/14 accept"},
		{"forward drop of a file", func(x *scenario) {
			x.facts("node01").ForwardDrops, x.facts("node01").KeptTables = []facts.Chain{{Family: "inet", Table: "filter", Chain: "forward"}}, []string{"inet filter"}
		}, "firewall-forward-drop", fault, "node01", "chain forward",
			`on node01: printf '%s\n' 'insert rule inet filter forward ip saddr 10.128.0.0/14 accept' 'insert rule inet filter forward ip daddr 10.128.0.0/14 accept' | tee -a /etc/nftables.conf | nft -f -`},
		{"no default route", func(x *scenario) { x.facts("node01").Routes = x.facts("node01").Routes[1:] }, "route-default-missing", fault, "node01", "no default route", "ip -4 route add default"},
		{"no name server", func(x *scenario) { x.facts("node01").Nameservers = nil }, "resolv-empty", fault, "node01", "CoreDNS does not start", "resolv.conf"},
		{"loopback name server", func(x *scenario) { x.facts("node01").Nameservers = []string{"127.0.0.1"} }, "resolv-loopback", fault, "node01", "CoreDNS would forward queries to itself", "resolvectl"},
		{"two sites", func(x *scenario) { x.inv.Host("node01").Roles = []inventory.Role{inventory.ControlPlane} }, "quorum-two-sites", fault, "", "two sites, s10 and s20", "third site"},
		{"pods overlap a route", func(x *scenario) {
			x.facts("node01").Routes = append(x.facts("node01").Routes, facts.Route{Prefix: prefix("10.129.0.0/16"), Device: "tun0"})
		}, "range-overlap", fault, "node01", "podSupernet 10.128.0.0/14 overlaps the route to 10.129.0.0/16", "ip route show 10.129.0.0/16"},
		{"services overlap the mesh", func(x *scenario) {
			x.facts("gw10").Mesh.Routes = append(x.facts("gw10").Mesh.Routes, facts.MeshRoute{Prefix: prefix("10.96.4.0/24"), Site: "s40"})
		}, "range-overlap", fault, "gw10", "serviceSubnet 10.96.0.0/16", "10.96.4.0/24"},
		{"LAN like that of another site", func(x *scenario) {
			x.facts("node01").Routes = append(x.facts("node01").Routes, facts.Route{Prefix: prefix("192.168.30.0/24"), Device: "docker0", Protocol: "kernel"})
		}, "range-overlap", fault, "node01", "the LAN 192.168.30.0/24 of site s30", "ip route show"},
		{"no systemd", func(x *scenario) { x.facts("node01").PID1 = "init" }, "systemd-missing", fault, "node01", "runs init", "systemd"},
		{"meshd does not run", func(x *scenario) { x.facts("gw20").Mesh = nil }, "mesh-down", fault, "gw20", "meshd does not run", "systemctl start meshd"},
		{"no route to a site", func(x *scenario) { x.facts("gw10").Mesh.Routes = x.facts("gw10").Mesh.Routes[:1] }, "mesh-no-route", fault, "gw10", "site s10 does not reach site s30", "meshd ping gw30"},
		{"silent site", func(x *scenario) { x.facts("gw10").Mesh.Peers[1].State = "unreachable" }, "mesh-no-route", fault, "gw10", "no gateway there answers", "meshd status"},
		{"relayed", func(x *scenario) { x.facts("gw10").Mesh.Peers[0].Relayed = true }, "mesh-relayed", note, "gw10", "gw10 reaches gw20 of site s20 through a relay", "meshd ping gw20"},
		{"no time service", func(x *scenario) { x.facts("node01").Units = nil }, "time-sync-missing", note, "node01", "time synchronisation", "timedatectl"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inv := preflighttest.Inventory()
			x := &scenario{inv, cleanReport(inv)}
			for _, h := range x.r.Hosts {
				h.Facts.InputFilters = []facts.Chain{{Family: "inet", Table: "filter", Chain: "input"}}
			}
			tt.inject(x)
			if tt.id == "quorum-two-sites" {
				x.r = cleanReport(inv)
			}
			got := Findings(x.r, inv)
			if len(got) != 1 {
				t.Fatalf("%d findings, want 1: %s", len(got), mustJSON(t, got))
			}
			f := got[0]
			if f.ID.String() != tt.id || f.Severity != tt.severity || !strings.Contains(f.Text, tt.text) || !strings.Contains(f.Fix, tt.fix) {
				t.Errorf("got %s\nwant %s %s with %q and fix %q", mustJSON(t, f), tt.id, tt.severity, tt.text, tt.fix)
			}
			if tt.hosts != "" && strings.Join(f.Hosts, ",") != tt.hosts {
				t.Errorf("hosts %v, want %s", f.Hosts, tt.hosts)
			}
			if strings.Contains(f.Text+f.Fix, "%!") || strings.ContainsAny(f.Text, "\n") {
				t.Errorf("text %q, fix %q", f.Text, f.Fix)
			}
		})
	}
}

func TestForwardChainsThatAcceptWhatIsNeededCauseNoFinding(t *testing.T) {
	inv := preflighttest.Inventory()
	x := &scenario{inv, cleanReport(inv)}
	c := facts.Chain{Family: "inet", Table: "filter", Chain: "forward"}
	for name, ranges := range map[string][]string{"node01": {"10.128.0.0/14"}, "gw20": {"10.0.0.0/8", "192.168.20.0/24"}} {
		f := x.facts(name)
		f.ForwardDrops = []facts.Chain{c}
		for _, r := range ranges {
			f.ForwardAccepts = append(f.ForwardAccepts, facts.ForwardAccept{Chain: c, Source: true, Prefix: netip.MustParsePrefix(r)}, facts.ForwardAccept{Chain: c, Source: false, Prefix: netip.MustParsePrefix(r)})
		}
	}
	if got := Findings(x.r, inv); len(got) != 0 {
		t.Errorf("findings: %s", mustJSON(t, got))
	}
}

func mustJSON(t *testing.T, v any) string {
	t.Helper()
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestWhatKubeinitMadeCausesNoFinding(t *testing.T) {
	inv := preflighttest.Inventory()
	x := &scenario{inv, cleanReport(inv)}
	for i := range x.r.Hosts {
		f := x.r.Hosts[i].Facts
		f.Ours, f.Member = true, true
		f.Leftovers = []string{"/etc/kubernetes/kubelet.conf"}
		f.Routes = append(f.Routes, facts.Route{Prefix: netip.MustParsePrefix("10.128.0.0/14"), Via: netip.MustParseAddr("192.168.10.1")})
		if x.r.Hosts[i].Agent != nil {
			x.r.Hosts[i].Agent.Busy, x.r.Hosts[i].Agent.Listening = x.r.Hosts[i].Agent.Listening, nil
		}
	}
	x.facts("master01").Listening = append(x.facts("master01").Listening,
		facts.Listener{Addr: netip.MustParseAddr("127.0.0.1"), Port: 7443, Process: "kubeinit-012345"},
		facts.Listener{Addr: netip.IPv6Unspecified(), Port: 6443, Process: "kube-apiserver"}, facts.Listener{Addr: netip.MustParseAddr("192.168.10.101"), Port: 2379, Process: "etcd"})
	x.facts("gw10").Mesh.Announced = append(slices.Clone(x.facts("gw10").Mesh.Announced), inv.Sites[0].PodBlock)
	if got := Findings(x.r, inv); len(got) != 0 {
		t.Errorf("findings: %s", mustJSON(t, got))
	}
}

func TestFindingsComeWorstFirstAndAlwaysTheSame(t *testing.T) {
	inv := preflighttest.Inventory()
	x := &scenario{inv, cleanReport(inv)}
	x.facts("node01").Units = nil
	x.facts("node02").Firewalls = []string{"ufw"}
	x.both("s20", "s30", cut)
	x.withOldKernel("node04").Swap = []string{"/swap"}
	first := Findings(x.r, inv)
	var ids []string
	for _, f := range first {
		ids = append(ids, f.ID.String())
	}
	if want := []string{"path-missing", "swap-on", "firewall-active", "time-sync-missing"}; !slices.Equal(ids, want) {
		t.Errorf("got %v, want %v", ids, want)
	}
	for range 20 {
		if diff := cmp.Diff(first, Findings(x.r, inv)); diff != "" {
			t.Fatal(diff)
		}
	}
}

func TestFindingsTolerateReportsThatDoNotFitTheInventory(t *testing.T) {
	inv := preflighttest.Inventory()
	r := cleanReport(inv)
	r.Hosts = append(r.Hosts, HostReport{Name: "unknown", Facts: &facts.Facts{}})
	r.Pairs = append(r.Pairs, Pair{From: "unknown", To: "master01"}, Pair{From: "node01", To: "ghost"})
	if got := Findings(r, inv); len(got) != 0 {
		t.Errorf("findings: %s", mustJSON(t, got))
	}
	if got := Findings(&Report{}, inv); len(got) != len(inv.Hosts) {
		t.Errorf("%d findings of an empty report, want one for each of %d hosts", len(got), len(inv.Hosts))
	}
}

func BenchmarkFindings(b *testing.B) {
	inv := preflighttest.Inventory()
	for b.Loop() {
		Findings(cleanReport(inv), inv)
	}
}

func FuzzParseFacts(f *testing.F) {
	f.Add(preflighttest.CleanFacts(preflighttest.Inventory().Host("node01")))
	f.Add("facts\t1\nlisten\tLISTEN 0 1 [fe80::1]%eth0:1 [::]:* users:((\"x\nend\t1\n")
	f.Add("facts\t1\nnftdrop\ttable inet x {\nnftdrop\tchain y {\nnftdrop\tip saddr { ::, 10.0.0.0/8 } accept\nfilesystem\t/var/lib/etcd 1 1\nend\t1\n")
	f.Add("facts\t1\nnft\ttable inet x {\nnft\tchain y {\nnft\ttype filter hook forward priority 0; policy drop;\nversion\tkubelet v.\nend\t1\n")
	f.Add("facts\t1\nroute\tunicast\nroute\tdefault via\naddress\t1: a inet 1.2.3.4 peer 1.2.3.5/32 x\nmesh\t{}\nend\t1\n")
	inv := preflighttest.Inventory()
	r := cleanReport(inv)
	f.Fuzz(func(t *testing.T, text string) {
		gathered, findings := facts.Parse(text)
		if gathered == nil || len(findings) > facts.MaxProblems+1 {
			t.Fatalf("%v, %d findings", gathered, len(findings))
		}
		r.Hosts[len(r.Hosts)-1].Facts = gathered
		for _, fault := range Findings(r, inv) {
			if fault.ID.String() == "" || fault.Text == "" || fault.Fix == "" || strings.ContainsAny(fault.Text+fault.Fix, "\x1b\n") {
				t.Errorf("%+v", fault)
			}
		}
	})
}

// withOldKernel gives a host the kernel of Debian 12, and returns the host's facts.
func (x *scenario) withOldKernel(name string) *facts.Facts {
	f := x.facts(name)
	f.Kernel = "6.1.0"
	return f
}

func TestSwapIsAcceptedWhereSecretsStayInMemory(t *testing.T) {
	x := cleanCluster()
	x.facts("node01").Swap = []string{"/dev/sda2 1000"}
	x.facts("node02").SwapAtBoot = []string{"/swap.img"}
	if got := x.summaries(); len(got) > 0 {
		t.Errorf("with Linux %s: %q", x.facts("node01").Kernel, got)
	}
}
