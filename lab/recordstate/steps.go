package main

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/meshdstate"
)

// The hosts. The n-th has the address 203.0.113.n and the LAN 10.n.0.0/24.
const (
	zurich = "zurich" // the founder and exit node, with route sets and all kinds of attached peers
	lima   = "lima"   // the second issuer, which uses the exit node
	oslo   = "oslo"   // a strict member, which is drained and then stopped
	gone   = "gone"   // a member that is removed, later of another organisation, and then a leaf
	branch = "branch" // runs the distribution's OpenVPN, as a router and as a client
)

// standby is the second gateway in the LAN of oslo, without which oslo cannot be drained.
const standby = "standby"

// settled is longer than any release delays a write.
const settled = 12 * time.Second

func (r *recorder) steps(ctx context.Context) {
	r.found(ctx)
	r.admit(ctx)
	r.attach(ctx)
	r.makeTickets(ctx)
	r.setRules(ctx)
	if r.since("0.7.0") {
		r.endImport(ctx)
	}
	if r.since("0.6.0") {
		r.recordTransaction(ctx)
	}
	if r.since("0.4.0") {
		r.run(ctx, zurich, `echo 'deny from any to any tcp 25' | meshd policy set - --confirm-within 1h --yes`)
		r.connectFromOslo(ctx)
	}
	r.recordCrash(ctx, zurich, zurich)
	r.recordCrash(ctx, lima, lima)
	if r.since("0.2.0") {
		r.run(ctx, oslo, "meshd drain")
	}
	answers := r.answers(ctx, oslo)
	r.stop(ctx, oslo)
	r.keep(oslo+"-stopped", r.files(ctx, oslo), answers)
	if r.since("0.4.0") { // last, because no gateway stores the records of leaves
		r.start(ctx, gone, "device: netstack\n")
		r.await(ctx, gone, "meshd health")
		r.recordCrash(ctx, "leaf", gone)
	}
	if r.since("0.7.0") {
		r.recordBackup(ctx)
	}
}

// recordBackup stops the founder first, so that the backup has exactly the files that are recorded beside it.
func (r *recorder) recordBackup(ctx context.Context) {
	answers := r.answers(ctx, zurich)
	r.stop(ctx, zurich)
	r.run(ctx, zurich, fmt.Sprintf("meshd backup %s --identity %s --config %s --state %s",
		meshdstate.BackupFile, meshdstate.BackupKey, meshdstate.ConfigFile, meshdstate.StateDir))
	r.keep(zurich+"-backup", r.files(ctx, zurich), answers)
}

func (r *recorder) recordCrash(ctx context.Context, name, host string) {
	r.do(func() error { return sleep.For(ctx, settled) })
	answers := r.answers(ctx, host)
	r.keep(name+"-crashed", r.crashFiles(ctx, host), answers)
}

// zurichConfig has a WireGuard peer with a generated key for each of the phones, which are NAME=ADDRESS.
func (r *recorder) zurichConfig(phones ...string) string {
	config := r.from("0.4.0", "offerExit: true\n") + `announce: [10.1.0.0/24]
openvpn:
  - name: branch
    mode: static
    listen: ":1195"
    tunnel: {local: 10.90.0.1, peer: 10.90.0.2}
    key: branch.key
    cipher: AES-256-CBC
    prefixes: [10.5.0.0/24]
` + r.from("0.5.0", `  - name: vpn
    mode: server
    listen: ":1194"
    tls: {cert: server.crt, key: server.key, ca: ca.crt}
    server:
      subnet: 10.1.8.0/24
      push: [dhcp-option DOMAIN acme.internal]
      clients: [{name: north, address: 10.1.8.9, prefixes: [10.1.20.0/24]}]
`) + r.from("0.6.0", `  - {name: office, mode: server, server: {config: server.conf}}
`)
	var entries strings.Builder
	for _, phone := range phones {
		name, address, _ := strings.Cut(phone, "=")
		entries.WriteString("  - {name: " + name + ", prefixes: [" + address + "/32]}\n")
	}
	return config + r.from("0.2.0", "wireguard:\n"+entries.String())
}

const makeKeys = `openvpn --genkey secret branch.key
new() { name=$1; shift; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650 \
	-subj /CN=$name -keyout $name.key -out $name.crt "$@"; }
new ca
for role in server client; do
	new $role -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext keyUsage=digitalSignature \
		-addext extendedKeyUsage=${role}Auth
done`

const serverConf = `port 1196
dev tun
server 10.91.0.0 255.255.255.0
topology subnet
ca ca.crt
cert server.crt
key server.key
dh none
keepalive 10 60
`

func (r *recorder) found(ctx context.Context) {
	r.run(ctx, branch, makeKeys)
	for name := range strings.FieldsSeq("branch.key " + r.from("0.5.0", "ca.crt server.crt server.key")) {
		r.write(zurich, name, r.run(ctx, branch, "cat "+name))
	}
	if r.since("0.6.0") {
		r.write(zurich, "server.conf", serverConf)
	}
	r.run(ctx, zurich, "meshd init --state state --mesh acme --site zurich --prefix 10.1.0.0/16 --prefix 10.5.0.0/24")
	r.start(ctx, zurich, r.zurichConfig("phone=10.1.66.7", "tablet=10.1.66.8"))
	if r.since("0.4.0") {
		r.run(ctx, zurich, "meshd grants add gw-zurich --exit --domain corp.example")
	}
}

// enrol joins a host with a ticket that has these flags, and starts its meshd.
func (r *recorder) enrol(ctx context.Context, host, flags, config string) {
	r.write(host, "ticket", r.run(ctx, zurich, "meshd ticket --state state "+flags))
	r.run(ctx, host, "rm -rf state; meshd join --state state - <ticket; rm ticket")
	r.start(ctx, host, config)
}

func (r *recorder) join(ctx context.Context, host, prefix, config string) {
	r.enrol(ctx, host, "--site "+host+" --prefix "+prefix, config)
	r.await(ctx, host, "ping -c 1 -W 1 -I "+strings.Replace(prefix, "0/24", "1", 1)+" 10.1.0.1")
}

func (r *recorder) admit(ctx context.Context) {
	r.run(ctx, lima, "ip route add default via 203.0.113.254") // the kill switch names the uplink
	r.join(ctx, lima, "10.2.0.0/24", r.from("0.4.0", "exitNode: zurich\n"))
	if r.since("0.2.0") {
		r.run(ctx, zurich, "meshd issuer add gw-lima --yes")
		r.join(ctx, gone, "10.4.0.0/24", "")
		r.run(ctx, zurich, "meshd remove gone --yes")
		r.stop(ctx, gone)
		r.enrol(ctx, standby, "--site oslo --gateway gw-standby --prefix 10.3.0.0/24", "announce: [{prefix: 10.3.0.0/24, priority: 9}]\n")
	}
	// Only this release stores that a gateway keeps earlier defaults, also after the key has left the configuration.
	if config := r.from("0.4.0", "strict: true\n"); r.release == "0.6.0" {
		r.join(ctx, oslo, "10.3.0.0/24", config+"compatibility: 0.4\n")
		r.stop(ctx, oslo)
		r.start(ctx, oslo, config)
	} else {
		r.join(ctx, oslo, "10.3.0.0/24", config)
	}
}

// attach removes the tablet, which retires and revokes its key. It then adds route sets, and connects OpenVPN.
func (r *recorder) attach(ctx context.Context) {
	r.stop(ctx, zurich)
	r.start(ctx, zurich, r.zurichConfig("phone=10.1.66.7"))
	r.run(ctx, zurich, `
		echo '{"announce": ["10.1.128.0/18"], "lan": [{"prefix": "10.1.128.0/24", "via": "10.1.0.101"}]}' | meshd routeset put pods
		echo '{"announce": ["10.1.192.0/24", "10.1.193.0/24"]}' | meshd routeset put services`)
	r.background(ctx, branch, "exec openvpn --dev tun0 --remote 203.0.113.1 1195 --nobind --cipher AES-256-CBC --secret branch.key "+
		"--ifconfig 10.90.0.2 10.90.0.1 --ping 1")
	r.await(ctx, zurich, "ping -c 1 -W 1 10.90.0.2")
	if r.since("0.5.0") {
		r.background(ctx, branch, "exec openvpn --dev tun1 --client --remote 203.0.113.1 1194 --nobind --route-nopull "+
			"--ca ca.crt --cert client.crt --key client.key")
		r.await(ctx, zurich, "grep -q client state/openvpn-vpn.leases")
	}
}

func (r *recorder) makeTickets(ctx context.Context) {
	const ticket = "meshd ticket --state state --ttl 24h "
	r.run(ctx, zurich, ticket+"--site open --prefix 10.9.0.0/24 --relay\n"+
		r.from("0.2.0", ticket+"--org partner --site-prefix partner- --prefix 10.20.0.0/16\n")+
		r.from("0.3.0", ticket+"--site laptops --uses 5 --pool 10.200.0.0/24\n"))
	if r.since("0.3.0") {
		r.run(ctx, zurich, "meshd grants add gw-lima 10.22.0.0/24")
	} else {
		r.run(ctx, zurich, "meshd ticket --state state --gateway gw-lima --prefix 10.22.0.0/24")
	}
	if r.since("0.4.0") {
		r.addLeaves(ctx)
	}
}

// addLeaves joins as many leaves as it takes until the issuer moves their leases to a file of their own.
func (r *recorder) addLeaves(ctx context.Context) {
	r.write(gone, "ticket", r.run(ctx, zurich, "meshd ticket --state state --site apps --uses unlimited --leaf --pool 10.201.0.0/24"))
	r.run(ctx, gone, "for n in $(seq 65); do rm -r state; meshd join --state state - <ticket; done; rm ticket")
	r.await(ctx, zurich, "test -e state/issuer.leaves")
}

func (r *recorder) setRules(ctx context.Context) {
	if r.since("0.2.0") {
		r.run(ctx, zurich, "echo 'deny from any to any tcp 23' >rules; meshd policy set rules --yes; rm rules")
	}
	if r.since("0.5.0") {
		r.run(ctx, zurich, "meshd export | sed 's/^default: allow/default: deny/' >acme.yaml; meshd apply acme.yaml --yes")
	}
}

// endImport imports the prefix of another organisation, and deletes that import again. The gateways store when it has ended.
func (r *recorder) endImport(ctx context.Context) {
	r.write(gone, "ticket", r.run(ctx, zurich, "meshd ticket --state state --org kyoto-u --site-prefix kyoto- --prefix 10.21.0.0/16"))
	r.run(ctx, gone, "rm -r state; meshd join --state state --site kyoto-main --prefix 10.21.1.0/24 - <ticket; rm ticket")
	r.start(ctx, gone, "device: netstack\n")
	r.run(ctx, zurich, "meshd export | sed 's|^imports: .*|imports: [{prefix: 10.21.0.0/16, from: kyoto-u}]|' | meshd apply - --yes")
	r.await(ctx, zurich, "grep -q 10.21.1.0/24 state/protected")
	r.run(ctx, zurich, "meshd export | sed '/^imports:/s|.*|imports: []|; /^ *- .*10.21.0.0/d' | meshd apply - --yes")
	r.await(ctx, zurich, `grep -q '10.21.1.0/24","ended"' state/protected`)
	r.stop(ctx, gone)
}

// recordTransaction records the issuer in the middle of meshd apply, where it waits for a frozen gateway. The answers are those
// from after the transaction, because an issuer must complete the transaction when it starts again.
func (r *recorder) recordTransaction(ctx context.Context) {
	r.run(ctx, zurich, "meshd export | sed 's/tcp 23/tcp 24/; s|10.22.0.0/24|&, 10.23.0.0/24|' >acme.yaml")
	r.signal(oslo, syscall.SIGSTOP)
	r.background(ctx, zurich, "meshd apply acme.yaml --yes")
	r.await(ctx, zurich, "test -e state/policy.applying")
	files := r.crashFiles(ctx, zurich)
	r.signal(oslo, syscall.SIGCONT)
	r.await(ctx, zurich, "test ! -e state/policy.applying")
	answers := r.answers(ctx, zurich)
	delete(answers, "/v1/audit") // these two have the times of the completion
	delete(answers, "/v1/grants")
	r.keep(zurich+"-applying", files, answers)
}

// connectFromOslo opens a TCP connection through the mesh, which a gateway with an ACL stores when it stops.
func (r *recorder) connectFromOslo(ctx context.Context) {
	r.do(func() error {
		listener, err := r.lab.World().Host(zurich).Listen(ctx, "tcp", "10.1.0.1:7000")
		if err != nil {
			return err
		}
		r.sockets = append(r.sockets, listener)
		conn, err := r.lab.World().Host(oslo).Dial(ctx, "tcp", "10.1.0.1:7000")
		if err == nil {
			r.sockets = append(r.sockets, conn)
		}
		return err
	})
}
