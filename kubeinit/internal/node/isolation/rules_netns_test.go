//go:build integration

package isolation

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// nodeScript builds a node. Pod N has 10.128.16.N and fd00:128::N, and the world has every other address:
//
//	pods 2, 3 (alice), 4 (bob), 5 (no tenant), 6 (alice) ── pmpods0 ── node 192.168.20.101 ── world
//
// The node translates the DNS Service to pod 5, and the Service 10.96.0.20 to pod 4.
const nodeScript = `set -eu
sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0 net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1
pids=
trap 'kill $pids' EXIT
me=$(readlink /proc/self/ns/net)
space() { unshare --net sleep 300 >/dev/null 2>&1 & pid=$!; pids="$pids $pid"; while [ "$(readlink /proc/$pid/ns/net)" = "$me" ]; do sleep 0.01; done; }
on() { eval "pid=\$pid$1"; shift; nsenter -t $pid -n "$@"; }
ip -batch - <<X
link set lo up
link add pmpods0 address 02:00:00:00:01:01 up type bridge
addr add 10.128.16.1/24 dev pmpods0
addr add fd00:128::1/64 dev pmpods0 nodad
X
for n in 2 3 4 5 6; do
	space; eval pid$n=$pid
	ip link add veth$n master pmpods0 up type veth peer name eth0 address 02:00:00:00:00:0$n netns $pid
	on $n ip -batch - <<X
link set eth0 up
addr add 10.128.16.$n/24 dev eth0
addr add fd00:128::$n/64 dev eth0 nodad
route add default via 10.128.16.1
route add default via fd00:128::1
X
done
space; pidworld=$pid
ip -batch - <<X
link add lan0 up type veth peer name lan1 netns $pid
addr add 192.168.20.101/24 dev lan0
addr add 2001:db8:20::101/64 dev lan0 nodad
route add default via 192.168.20.1
route add default via 2001:db8:20::1
X
on world ip -batch - <<X
link set lo up
link set lan1 up
addr add 192.168.20.1/24 dev lan1
addr add 2001:db8:20::1/64 dev lan1 nodad
route add 10.128.16.0/24 via 192.168.20.101
route add fd00:128::/64 via 2001:db8:20::101
$(for a in 192.168.20.50 10.128.32.9 10.128.32.10 172.20.0.1 203.0.113.1 192.0.2.1 198.51.100.8 2001:db8:99::1; do echo addr add $a dev lo; done)
X
nft 'table ip proxy { chain services { type nat hook prerouting priority dstnat; ip daddr 10.96.0.10 dnat to 10.128.16.5; ip daddr 10.96.0.20 dnat to 10.128.16.4; }; }'
`

// Every probe passes without the rules. With them, those that must pass have a long timeout, and the others a short one.
func TestTenantReachesOnlyItsPodsAndWhatSitesAllow(t *testing.T) {
	probes := []struct {
		from, to string
		passes   bool
	}{
		{"2", "10.128.16.3", true}, {"2", "fd00:128::3", true}, {"2", "10.128.32.9", true}, {"2", "192.168.20.50", true},
		{"2", "198.51.100.8", true}, {"2", "2001:db8:99::1", true}, // the internet
		{"5", "10.128.16.2", true}, {"5", "fd00:128::2", true}, {"world", "10.128.16.2", true}, {"5", "192.168.20.1", true},
		{"2", "10.128.16.4", false}, {"2", "fd00:128::4", false}, {"2", "fe80::ff:fe00:4%eth0", false}, {"4", "10.128.16.2", false},
		{"2", "10.128.32.10", false}, {"2", "10.96.0.20", false}, {"2", "10.128.16.5", false}, {"2", "10.96.0.10", false}, // ICMP is not DNS
		{"2", "10.128.16.1", false}, {"2", "192.168.20.101", false}, {"2", "192.168.20.1", false}, {"2", "2001:db8:20::1", false},
		{"2", "172.20.0.1", false}, {"2", "203.0.113.1", false}, {"2", "192.0.2.1", false}, // private; a public LAN; on a link of the node
		{"3", "-I 10.128.16.99 10.128.16.4", false}, {"3", "-I fd00:128::99 fd00:128::4", false}, // not its address
		{"6", "10.128.16.2", false}, // not its MAC address
	}
	var pods []Pod
	for n, namespace := range map[int]string{2: "tenant-alice", 3: "tenant-alice", 4: "tenant-bob", 6: "tenant-alice"} {
		pods = append(pods, Pod{namespace, fmt.Sprint("veth", n), fmt.Sprint("02:00:00:00:00:0", n), []netip.Addr{
			netip.MustParseAddr(fmt.Sprint("10.128.16.", n)), netip.MustParseAddr(fmt.Sprint("fd00:128::", n)),
		}})
	}
	c, dir := newConfig(), t.TempDir()
	remote := Members{"tenant-alice": {netip.MustParseAddr("10.128.32.9")}, "tenant-bob": {netip.MustParseAddr("10.128.32.10")}}
	files := map[string]string{"empty": render(c, nil, nil, nil), "closed": render(c, pods, remote, nil)}
	c.Internet = true
	files["open"] = render(c, pods, remote, prefixList("192.168.20.101/24", "192.0.2.7/24"))
	for name, rules := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(rules), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var before, after strings.Builder
	for _, p := range probes {
		fmt.Fprintf(&before, "passes %s %s\n", p.from, p.to)
		fmt.Fprintf(&after, "%s %s %s\n", map[bool]string{true: "passes", false: "blocked"}[p.passes], p.from, p.to)
	}
	script := []string{nodeScript, `
jobs=
passes() { n=$1; shift; { on $n ping -nqc 1 -w 120 "$@" >/dev/null || echo "$stage: $n does not reach $*"; } & jobs="$jobs $!"; }
blocked() { n=$1; shift; { ! on $n ping -nqc 1 -W 0.5 "$@" >/dev/null 2>&1 || echo "$stage: $n reaches $*"; } & jobs="$jobs $!"; }
load() { [ -z "$jobs" ] || wait $jobs; jobs=; stage=$1; nft -f $1; }
on 3 ip addr add 10.128.16.99/32 dev eth0
on 3 ip addr add fd00:128::99/128 dev eth0 nodad preferred_lft 0
on 6 ip link set eth0 address 02:00:00:00:00:99
load empty`, before.String(), `wait $jobs; jobs=
ip neigh flush dev pmpods0
on 2 ip neigh flush dev eth0
on 5 ip neigh flush dev eth0
load open`, after.String(), `load closed
blocked 2 198.51.100.8
blocked 2 2001:db8:99::1
passes 2 192.168.20.50
# Pod 3 does not answer ARP and neighbour solicitations for addresses that are not its own.
blocked 5 10.128.16.99
blocked 5 fd00:128::99
wait $jobs
on 5 ip neigh | grep '99 .*lladdr' || true
` + CleanScript[:strings.Index(CleanScript, "rm ")] + `nft list tables | grep tenants || true`}
	cmd := exec.CommandContext(t.Context(), "unshare", "--net", "sh", "-c", strings.Join(script, "\n"))
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("%v\n%s", err, out)
	}
}
