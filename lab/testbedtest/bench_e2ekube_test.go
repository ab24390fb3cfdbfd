//go:build e2ekube

package testbedtest

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	locations = 20
	rounds    = 7
	// probes for each pair take two to four seconds. The median of the default 11 varies more.
	probes = "41"
)

// world returns a Planet whose links have one-way delays from 5 to 150 ms.
func world() string {
	r := rand.New(rand.NewPCG(1, 2))
	var sites, links []string
	for i := range locations {
		sites = append(sites, fmt.Sprintf("{name: s%d}", i))
		for j := range i {
			links = append(links, fmt.Sprintf("{from: s%d, to: s%d, delay: %dms, rate: 100mbit}", j, i, 5+r.IntN(146)))
		}
	}
	return planet(fmt.Sprintf("sites: [%s], links: [%s]", strings.Join(sites, ", "), strings.Join(links, ", ")))
}

// BenchmarkPlanets measures with 4 ms of real RTT between the workers, which the agents have to subtract.
func BenchmarkPlanets(b *testing.B) {
	slowMesh(b, "2ms")
	first := newNamespace(b)
	pods := []string{first.pod("p0", "s0", 0, "echo", "source")}
	for i := 1; i < locations; i++ {
		pods = append(pods, first.pod(fmt.Sprint("p", i), fmt.Sprint("s", i), i%2, "echo"))
	}
	first.apply(pods...)
	first.kubectl("wait", "--for=condition=ContainersReady", "--timeout=3m", "pods", "--all")
	report := func(unit string, values []float64) {
		b.ReportMetric(median(values), unit+"-median")
		b.ReportMetric(slices.Max(values), unit+"-max")
	}
	report("s/new-planet", newPlanet(first))
	report("s/new-pod", newPod(first))
	report("ms/RTT-error", accuracy(b, first))
	neighbour(b, first)
}

// newPlanet measures from the start of kubectl apply to the state Active, for pods that run.
func newPlanet(n *namespace) (seconds []float64) {
	for range rounds {
		n.kubectl("delete", "planet/p", "--ignore-not-found")
		time.Sleep(3 * time.Second) // the kubelets update the readiness of the pods
		began := time.Now()
		n.apply(world())
		seconds = append(seconds, n.await("planet/p", "{.status.state} {.status.inEffect}", fmt.Sprintf("Active %d/%[1]d", locations)).Sub(began).Seconds())
	}
	return seconds
}

// newPod measures from the first line in a container's log until the Planet's status has the pod in effect; that can come first.
func newPod(n *namespace) (seconds []float64) {
	for i := range 2 * rounds {
		n.awaitActive(locations)
		time.Sleep(rand.N(time.Second)) // the kubelet looks at its containers once a second
		n.apply(n.pod("new", "s0", i%2, "source"))
		inEffect := n.await("planet/p", `{.status.pods[?(@.name=="new")].inEffect}`, "true")
		n.address("new")
		stamp, _, _ := strings.Cut(n.kubectl("logs", "--timestamps", "new"), " ")
		started, err := time.Parse(time.RFC3339Nano, stamp)
		if err != nil {
			n.Fatal(err)
		}
		seconds = append(seconds, inEffect.Sub(started).Seconds())
		n.kubectl("delete", "pod/new")
	}
	return seconds
}

// accuracy counts the pairs within the tolerance and the lost probes, and returns the error of each pair.
func accuracy(b *testing.B, n *namespace) (errors []float64) {
	n.awaitActive(locations)
	out, err := try("", "kubectl-planet", "rtt", "p", "-n", n.name, "--count", probes, "--json") // exit code 3: a pair is outside
	var result struct {
		Total, WithinTolerance int
		Pairs                  []struct {
			From, To, Verdict     string
			TargetMs, RTTMs, Lost float64
		}
	}
	if json.Unmarshal([]byte(out), &result) != nil {
		n.Fatal(out, err)
	}
	var lost float64
	for _, p := range result.Pairs {
		errors, lost = append(errors, math.Abs(p.RTTMs-p.TargetMs)), lost+p.Lost
		if p.Verdict == "outside" {
			b.Logf("%s to %s: %.2f ms, want %.0f ms", p.From, p.To, p.RTTMs, p.TargetMs)
		}
	}
	b.ReportMetric(float64(result.WithinTolerance), "pairs-within-tolerance")
	b.ReportMetric(float64(result.Total), "pairs")
	b.ReportMetric(lost, "lost-probes")
	return errors
}

// neighbour measures a second namespace in alternating rounds: beside the first, which then has its Planet and a
// download at 100 Mbit/s, and without both. Last, it measures one pair on one node without a rate.
func neighbour(b *testing.B, first *namespace) {
	const link = "sites: [{name: a}, {name: b}], links: [{from: a, to: b, delay: 10ms%s}]"
	second := newNamespace(b)
	second.apply(planet(fmt.Sprintf(link, ", rate: 100mbit")), second.pod("a", "a", 0, "echo", "source"), second.pod("b", "b", 1, "echo"), second.pod("near", "b", 0, "echo"))
	second.awaitActive(3)
	download := func(n *namespace, pod, from, duration string) []string {
		return n.command("exec", pod, "-c", "echo", "--", "/planet-agent", "download", from, "--for", duration)
	}
	a, p0 := second.address("a"), first.address("p0")
	var rtt, throughput [2][]float64
	measure := func(i int) {
		time.Sleep(2 * time.Second)
		rtt[i], throughput[i] = append(rtt[i], second.rtt("b", a, "--count", probes)), append(throughput[i], number(b, run(b, "", download(second, "b", a, "4s")...)))
	}
	for range 5 {
		first.kubectl("delete", "planet/p")
		measure(0)
		first.apply(world())
		first.awaitActive(locations)
		done := make(chan error, 1)
		go func() { _, err := try("", download(first, "p1", p0, "11s")...); done <- err }()
		if measure(1); <-done != nil {
			b.Fatal("the download of the first namespace failed")
		}
	}
	for i, name := range []string{"alone", "beside"} {
		b.ReportMetric(median(rtt[i]), "ms/RTT-"+name)
		b.ReportMetric(median(throughput[i]), "Mbit/s-"+name)
	}
	second.apply(planet(fmt.Sprintf(link, "")))
	second.awaitActive(3)
	b.ReportMetric(number(b, run(b, "", download(second, "near", a, "4s")...)), "Mbit/s-without-rate")
}
