//go:build e2ekube

package testbedtest

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// The workers, which are in different sites, and their addresses.
var (
	nodes       = [2]string{"node01", "node03"}
	nodeAddress = [2]string{"192.168.20.101", "192.168.30.101"}
	sites       = [2]string{"20", "30"}
	gateway     = [2]string{"192.168.20.1", "192.168.30.1"}
)

func TestMain(m *testing.M) {
	if os.Getenv("PLANETMESH_LAB") == "" { // kubectl would use this user's own cluster
		fmt.Fprintln(os.Stderr, "these tests need the laboratory: run make e2e-testbed or make bench-testbed")
		os.Exit(1)
	}
	m.Run()
}

// try runs a program. Its error has what the program wrote to standard error.
func try(stdin string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*testwait.Deadline)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func run(t testing.TB, stdin string, args ...string) string {
	t.Helper()
	out, err := try(stdin, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func ssh(t testing.TB, address, script string) string {
	t.Helper()
	keys := os.Getenv("HOME") + "/.ssh/" // ssh takes the home directory from /etc/passwd
	return run(t, "", "ssh", "-F", "/dev/null", "-o", "BatchMode=yes", "-i", keys+"id_ed25519", "-o", "UserKnownHostsFile="+keys+"known_hosts", "root@"+address, script)
}

// namespace is deleted at the end of its test.
type namespace struct {
	testing.TB
	name, image string
}

func newNamespace(t testing.TB) *namespace {
	n := &namespace{t, fmt.Sprint("test-", rand.Uint32()), run(t, "", "kubectl", "-n", "planet-system", "get", "cm", "planet-info", "-o", "jsonpath={.data.image}")}
	n.kubectl("create", "namespace", n.name)
	t.Cleanup(func() { n.kubectl("delete", "namespace", n.name) })
	n.kubectl("wait", "--for=create", "serviceaccount/default")
	return n
}

func (n *namespace) command(args ...string) []string {
	return append([]string{"kubectl", "-n", n.name}, args...)
}

func (n *namespace) kubectl(args ...string) string {
	n.Helper()
	return run(n, "", n.command(args...)...)
}

func (n *namespace) apply(documents ...string) {
	n.Helper()
	run(n, "---\n"+strings.Join(documents, "\n---\n"), n.command("apply", "-f", "-")...)
}

func planet(spec string) string {
	return `{apiVersion: planetmesh.io/v1alpha1, kind: Planet, metadata: {name: p}, spec: {` + spec + `}}`
}

// pod runs subcommands of planet-agent, each in a container of its name.
func (n *namespace) pod(name, location string, node int, commands ...string) string {
	var containers []string
	for _, command := range commands {
		containers = append(containers, fmt.Sprintf(`{name: %s, image: "%s", imagePullPolicy: Never, args: [%[1]s]}`, command, n.image))
	}
	return fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: %s, labels: {name: %[1]s, planetmesh.io/location: %s}}, spec: {
  nodeName: %s, terminationGracePeriodSeconds: 1, readinessGates: [{conditionType: planetmesh.io/in-effect}], containers: [%s]}}`,
		name, location, nodes[node], strings.Join(containers, ", "))
}

// await watches an object until a JSONPath template gives the wanted text, and returns when it saw that.
func (n *namespace) await(object, template, want string) time.Time {
	n.Helper()
	ctx, cancel := context.WithTimeout(n.Context(), testwait.Deadline)
	cmd := exec.CommandContext(ctx, "kubectl", n.command("get", object, "--watch", "-o", `jsonpath=`+template+`{"\n"}`)[1:]...)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	defer func() { cancel(); _ = cmd.Wait() }()
	if err != nil {
		n.Fatal(err)
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if lines.Text() == want {
			return time.Now()
		}
	}
	n.Fatalf("%s: %s never was %q\n%s", object, template, want, n.kubectl("get", "planets,pods", "-o", "wide"))
	return time.Time{}
}

// awaitActive waits until the Planet is in effect for so many pods.
func (n *namespace) awaitActive(pods int) {
	n.Helper()
	generation := n.kubectl("get", "planet/p", "-o", "jsonpath={.metadata.generation}")
	n.await("planet/p", "{.status.observedGeneration} {.status.state} {.status.inEffect}", fmt.Sprintf("%s Active %d/%[2]d", generation, pods))
}

// address waits until the pod runs.
func (n *namespace) address(pod string) string {
	n.Helper()
	n.await("pod/"+pod, "{.status.phase}", "Running")
	return n.kubectl("get", "pod", pod, "-o", "jsonpath={.status.podIP}")
}

// rtt returns the median RTT from a pod to an address in milliseconds, or 0 if most probes are lost.
func (n *namespace) rtt(pod, address string, flags ...string) float64 {
	n.Helper()
	var samples []float64
	for line := range strings.Lines(n.kubectl(append([]string{"exec", pod, "-c", "echo", "--", "/planet-agent", "probe", address}, flags...)...)) {
		samples = append(samples, number(n, line[strings.LastIndex(line, ",")+1:])/1000)
	}
	return median(samples)
}

func number(t testing.TB, text string) float64 {
	t.Helper()
	value, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
	if err != nil {
		t.Fatal(err)
	}
	return value
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// slowMesh adds a one-way delay between the sites of the workers, until the test ends.
func slowMesh(t testing.TB, delay string) {
	for i, address := range gateway {
		ssh(t, address, fmt.Sprintf("meshd impair set --to %s --delay %s", sites[1-i], delay))
		t.Cleanup(func() { ssh(t, address, "meshd impair clear") })
	}
}
