//go:build e2ekube

package e2etest

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// failoverBudget is the longest outage of the API endpoint when a control plane fails. The outage of the kubernetes
// Service is only logged: the Service lists the failed server until its 15 s lease expires, which is checked every 10
// s.
const failoverBudget = 5 * time.Second

// watchAPI polls /readyz, and prints the start and the result of each request. The script ends with the first answer
// after the failover.
const watchAPI = `
answer=no
until [ -e /root/failover-done ] && [ $answer = yes ]; do
	began=$(date +%s.%N)
	answer=no
	[ "$(curl -s --max-time 1 --cacert /etc/kubernetes/pki/ca.crt "$1/readyz")" != ok ] || answer=yes
	echo "$began $answer"
	sleep 0.2
done`

// failControlPlane powers a control plane off, and checks that all other nodes reach the API again.
func (c *cluster) failControlPlane(name string) {
	c.t.Helper()
	type watch struct{ host, route, url string }
	var watches []watch
	for node := range referenceNodes {
		if node == name {
			continue
		}
		url, err := c.world.Host(node).Exec(c.t.Context(), "sh", "-c", "sed -n 's/^ *server: //p' /etc/kubernetes/kubelet.conf")
		if err != nil {
			c.t.Fatal(err)
		}
		watches = append(watches, watch{node, "endpoint", strings.TrimSpace(url)})
		if strings.HasSuffix(node, "2") {
			watches = append(watches, watch{node, "Service", "https://" + c.kubectl("get", "service", "kubernetes", "-o", "jsonpath={.spec.clusterIP}")})
		}
	}
	outputs := make([]string, len(watches))
	ctx, cancel := context.WithTimeout(c.t.Context(), nodeDeadline+2*testwait.Deadline)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for i, w := range watches {
		wg.Go(func() {
			out, err := c.world.Host(w.host).Exec(ctx, "sh", "-c", watchAPI, "sh", w.url)
			if err != nil {
				c.t.Errorf("%s polls %s: %v", w.host, w.url, err)
			}
			outputs[i] = out
		})
	}
	began := time.Now()
	c.powerOff(name)
	c.await(nodeDeadline, "the status of node "+name+" is Unknown", func() (string, bool) {
		out, err := c.kubectlOn("master02", "get", "node", name, "-o", `jsonpath={.status.conditions[?(@.type=="Ready")].status}`)
		return fmt.Sprintf("%q, %v", out, err), err == nil && out == "Unknown"
	})
	c.await(testwait.Deadline, name+" has left the kubernetes Service", func() (string, bool) {
		out, err := c.kubectlOn("master02", "get", "endpointslice", "kubernetes", "-o", "jsonpath={.endpoints[*].addresses}")
		return fmt.Sprintf("%q, %v", out, err), err == nil && !strings.Contains(out, referenceNodes[name])
	})
	for _, w := range watches {
		c.on(w.host, "touch /root/failover-done")
	}
	wg.Wait()
	worst := map[string]time.Duration{}
	for i, w := range watches {
		outage, answered := outageIn(outputs[i], began)
		c.t.Logf("%s failed: the %s answers on %s after %.1f s (%d answers)", name, w.route, w.host, outage.Seconds(), answered)
		worst[w.route] = max(worst[w.route], outage)
		if answered == 0 {
			c.t.Errorf("the %s never answers on %s", w.route, w.host)
		}
	}
	c.t.Logf("longest outages: %v", worst)
	testwait.Budget(c.t, "failover of the API endpoint", worst["endpoint"], failoverBudget)
}

// outageIn returns the time from an event to the final series of successful requests, and the number of successful
// requests.
func outageIn(log string, event time.Time) (lost time.Duration, answered int) {
	broken := true
	for line := range strings.Lines(log) {
		at, answer, _ := strings.Cut(strings.TrimSpace(line), " ")
		seconds, err := strconv.ParseFloat(at, 64)
		if err != nil {
			continue
		}
		began := time.UnixMicro(int64(seconds * 1e6)).Sub(event)
		if answer != "yes" {
			broken = began >= 0 || broken
			continue
		}
		answered++
		if broken {
			lost, broken = max(began, 0), false
		}
	}
	if broken {
		answered = 0 // the API did not recover
	}
	return lost, answered
}
