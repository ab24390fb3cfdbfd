//go:build integration

package podnet

import "testing"

// NetworkPolicy engines filter packets after routing and before any SNAT: hook postrouting, priority 95. Packets
// between two pods of one node come there as well, although they stay on the bridge:
//
//	pod 10.128.16.7 ── pmpods0 ── pod 10.128.16.8
//	                  node 192.168.20.101 ── pod 10.128.32.9 of another node
func TestPacketsOfPodsPassWhereNetworkPoliciesAreEnforced(t *testing.T) {
	t.Parallel()
	run := newNode(t, network(), "node01")
	run(`
sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
pids=
trap 'kill $pids' EXIT
me=$(readlink /proc/self/ns/net)
space() { unshare --net sleep 120 & pid=$!; pids="$pids $pid"; n=0; while [ "$(readlink /proc/$pid/ns/net)" = "$me" ] && [ $n -lt 6000 ]; do n=$((n+1)); sleep 0.02; done; }
ip link add pmpods0 type bridge
ip addr add 10.128.16.1/24 dev pmpods0
ip link set pmpods0 up
for a in 7 8; do
	space
	ip link add veth$a type veth peer name eth0 netns $pid
	ip link set veth$a master pmpods0 up
	nsenter -t $pid -n sh -ec "ip addr add 10.128.16.$a/24 dev eth0; ip link set eth0 up; ip route add default via 10.128.16.1"
	[ $a = 8 ] || pod=$pid
done
space
ip link set lan1 netns $pid
nsenter -t $pid -n sh -ec 'ip link set lan1 up; ip addr add 192.168.20.1/24 dev lan1; ip addr add 10.128.32.9/32 dev lan1; ip route add 10.128.16.0/24 via 192.168.20.101'
ip route add 10.128.32.0/24 via 192.168.20.1
for to in 10.128.16.8 10.128.32.9; do
	nsenter -t $pod -n ping -qc 1 -W 120 $to >/dev/null
	nft "table inet engine { chain postrouting { type filter hook postrouting priority 95; ip saddr 10.128.16.7 ip daddr $to drop; }; }"
	fails nsenter -t $pod -n ping -qc 1 -W 1 $to >/dev/null
	nft delete table inet engine
done
`)
}
