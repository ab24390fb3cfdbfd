//go:build e2ekube

package e2etest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

// behindOpenVPN adds site 30, behind a router with OpenVPN, to an inventory of two hosts.
func behindOpenVPN(inventory []byte) []byte {
	text := strings.Replace(string(inventory), "\nhosts:\n", `
  - name: site30
    prefixes: [192.168.30.0/24]
    mesh: openvpn
    via: gw10
    router: {address: 192.168.30.1, interface: `+kubelab.OpenVPNInterface+`}
hosts:
`, 1)
	return []byte(text + "  - {name: node03, site: site30, nodeIP: 192.168.30.101, roles: [worker]}\n")
}

func TestSiteBehindOpenVPNRouterJoins(t *testing.T) {
	d := newWorld(t, kubelab.Options{Hosts: []string{"master01", "node01", "node03"}, OpenVPN: "gw10"})
	d.writeInventory(behindOpenVPN(forVersion(d.world.Assets().Version())))

	lines := kubelab.Instructions(d.mustKubeinit("plan"))
	t.Logf("plan says what is to be typed:\n%s", lines)
	for _, want := range []string{
		"meshd ticket --gateway gw-10 --prefix 10.128.128.0/18\n", "prefixes: [192.168.30.0/24, 10.128.128.0/18]\n",
		"set protocols static route 10.128.128.0/24 next-hop 192.168.30.101\n", "ip route replace 10.128.128.0/24 via 192.168.30.101\n",
	} {
		if !strings.Contains(lines, want) {
			t.Errorf("no %q", want)
		}
	}
	if code, out := d.kubeinit("check"); code != 3 || !strings.Contains(out, "gw10 may not announce 10.128.128.0/18") {
		t.Errorf("check before anything is typed: exit code %d\n%s", code, out)
	}
	d.typed(lines)
	d.mesh = d.gateways() // what was typed stays
	if code, out := d.kubeinit("check"); code != 0 {
		t.Errorf("check after it was typed: exit code %d\n%s", code, out)
	}
	if strings.Contains(d.mustKubeinit("plan"), "meshd ticket") {
		t.Error("plan still wants what was typed")
	}
	began := time.Now()
	d.mustKubeinit("apply", "--yes")
	t.Logf("apply took %.0f s", time.Since(began).Seconds())
	d.complete()
	d.behindOpenVPNWorks()
	d.forgottenRouteIsFound()
	if out := d.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") || kubelab.Instructions(out) != "" {
		t.Errorf("apply of what is complete:\n%s", out)
	}
	d.gone()
	d.takeBackByHand(lines)
}

func (d *desk) typed(lines string) {
	d.t.Helper()
	if err := d.world.Type(d.t.Context(), lines); err != nil {
		d.t.Fatal(err)
	}
}

// behindOpenVPNWorks checks that pods of all sites reach each other, by the
// measured MTU, and that the control plane gets into those behind the router.
func (d *desk) behindOpenVPNWorks() {
	d.t.Helper()
	pods := d.web(3)
	addresses := map[string]string{}
	for node, pod := range pods {
		addresses[node] = d.kubectl("get", "pod", pod, "-o", "jsonpath={.status.podIP}")
	}
	reached := 0
	for from, pod := range pods {
		for to, address := range addresses {
			if from == to {
				continue
			}
			out, err := d.onPlane("master01", "exec", pod, "--", "/web", "-get", "http://"+address+":8080/")
			if err != nil || !strings.Contains(out, "node="+to) {
				d.t.Errorf("pod on %s asks %s on %s: %q, %v", from, address, to, out, err)
				continue
			}
			reached++
		}
	}
	d.t.Logf("%d of 6 ordered pairs of pods answer", reached)
	if out, err := d.onPlane("master01", "logs", pods["node03"]); err != nil {
		d.t.Errorf("logs from node03: %v\n%s", err, out)
	}
	out, err := d.onPlane("master01", "exec", pods["node03"], "--", "/web", "-get", "http://web.default.svc.cluster.local:8080/")
	if err != nil || !strings.Contains(out, "node=") {
		d.t.Errorf("a Service by its name, on node03: %q, %v", out, err)
	}
	d.fullPackets()
}

// fullPackets sends packets of the pod network's MTU from node03 to the others.
func (d *desk) fullPackets() {
	d.t.Helper()
	node := d.world.Host("node03")
	mtu, err := node.Exec(d.t.Context(), "sh", "-c", "jq '.plugins[0].mtu' /etc/cni/net.d/10-planetmesh.conflist; ip route show 10.128.0.0/14 | grep -o 'mtu [0-9]*'")
	if err != nil {
		d.t.Fatal(err)
	}
	f := strings.Fields(mtu) // 1420 mtu 1420
	if len(f) != 3 || f[0] != f[2] {
		d.t.Fatalf("MTU of pods and of the route to those of other sites: %q", mtu)
	}
	for _, to := range []string{"192.168.10.101", "192.168.20.101"} {
		if out, err := node.Exec(d.t.Context(), "sh", "-c", fmt.Sprintf("ping -n -c 3 -w 5 -M do -s $((%s - 28)) %s", f[0], to)); err != nil {
			d.t.Errorf("packets of %s bytes to %s: %v\n%s", f[0], to, err, out)
		}
	}
	d.t.Logf("packets of %s bytes pass", f[0])
}

// forgottenRouteIsFound takes routes of the router away, as a restart does, and types
// what status says.
func (d *desk) forgottenRouteIsFound() {
	d.t.Helper()
	if code, out := d.kubeinit("status"); code != 0 || kubelab.Instructions(out) != "" {
		d.t.Errorf("status: exit code %d\n%s", code, out)
	}
	for _, lost := range []string{"10.128.128.0/24", "10.128.0.0/14"} {
		router := d.world.Host(kubelab.OpenVPNRouter)
		if _, err := router.Exec(d.t.Context(), "ip", "route", "del", lost); err != nil {
			d.t.Fatal(err)
		}
		code, out := d.kubeinit("status")
		if code != 3 || !strings.Contains(out, "no reply from the pods of node03") {
			d.t.Errorf("the router lost %s: exit code %d\n%s", lost, code, out)
		}
		lines := kubelab.Instructions(out)
		if strings.Contains(lines, "meshd ticket") || strings.Contains(lines, "prefixes:") {
			d.t.Errorf("it is to be typed what is there:\n%s", lines)
		}
		d.typed(lines)
		if code, out := d.kubeinit("status"); code != 0 {
			d.t.Errorf("%s is typed again: exit code %d\n%s", lost, code, out)
		}
	}
}

// takeBackByHand takes back what was typed, where it was.
func (d *desk) takeBackByHand(lines string) {
	d.t.Helper()
	var routes []string
	for line := range strings.Lines(lines) {
		if f := strings.Fields(line); len(f) > 3 && slices.Equal(f[:3], []string{"ip", "route", "replace"}) {
			routes = append(routes, strings.Replace(strings.TrimSpace(line), "replace", "del", 1))
		}
	}
	if len(routes) == 0 {
		d.t.Fatalf("no routes in\n%s", lines)
	}
	if _, err := d.world.Host(kubelab.OpenVPNRouter).Exec(d.t.Context(), "sh", "-ec", strings.Join(routes, "\n")); err != nil {
		d.t.Error(err)
	}
}
