package verify

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// causes has the likely reasons for two faults of a path: its probes are lost, or their RTT is below the target.
type causes struct{ lost, fast string }

var (
	directCauses = causes{
		lost: fmt.Sprintf("a firewall or security group between the nodes, or a NetworkPolicy, drops UDP port %d between pods", sidecar.Port),
		fast: "packets bypass the agents: the pod network masquerades traffic between pods, or the runtime is a sandbox such as gVisor or Kata",
	}
	serviceCauses = causes{
		lost: "Services do not forward UDP: check kube-proxy or its replacement",
		fast: "the cluster translates Services without conntrack, as eBPF does, or masquerades their traffic: use kube-proxy without masqueradeAll, or socket-level load balancing",
	}
)

// symptoms are parts of the messages of Kubernetes and of the agents, and what to do about each.
var symptoms = []struct{ text, fix string }{
	{"failed calling webhook", "the API server must reach the controller's pod on TCP port 8443; open it in the firewall of the control plane"},
	{"pull", "load the image into every node or push it to a registry, and give --image its full name"},
	{"back-off restarting", "the image must have a static /planet-agent for the node's CPU architecture; kubectl -n " + planetapi.Namespace + " logs POD"},
	{"nodes are available", "no node fits the pod; if it is the controller, add --any-node"},
	{"forbidden", "an admission policy or a quota refuses the pods; the agents need hostNetwork, hostPath and CAP_SYS_ADMIN"},
	{"cannot measure the real path", "allow ICMP echo between the nodes in their firewall or security group"},
	{"no network namespace has", "the agents need containerd or CRI-O, which keep network namespaces in /var/run/netns; with minikube, use --container-runtime=containerd"},
	{"nftables", "the nodes need Linux 5.12 with the modules nfnetlink_queue, nft_queue and nft_dup_ipv4"},
	{"nfqueue", "the nodes need Linux 5.12 with the modules nfnetlink_queue, nft_queue and nft_dup_ipv4"},
}

// explain adds the five latest warning events of the namespace to an error, and a hint from symptoms.
// A symptom in the error itself decides the hint, or else the symptom in the latest warning that has any.
func (t Test) explain(ctx context.Context, err error) error {
	events, _ := t.Client.Warnings(ctx) // err is the failure to report
	slices.SortStableFunc(events, func(a, b kubectl.Event) int {
		return a.Metadata.CreationTimestamp.Compare(b.Metadata.CreationTimestamp)
	})
	var messages []string
	for _, e := range slices.Backward(events) {
		if message := e.InvolvedObject.Name + ": " + cli.Plain(e.Message); len(messages) < 5 {
			messages = append(messages, message)
		}
	}
	messages = slices.Insert(messages, 0, err.Error())
	fix := "kubectl -n " + planetapi.Namespace + " describe pods"
	// Both loops run backwards, so that the first message with a symptom, and its first symptom, set fix last.
	for _, message := range slices.Backward(messages) {
		for _, s := range slices.Backward(symptoms) {
			if strings.Contains(strings.ToLower(message), s.text) {
				fix = s.fix
			}
		}
	}
	warningLines := strings.Join(append([]string{""}, messages[1:]...), "\n  ") // each warning follows a line break
	return cli.Hint(fmt.Errorf("%w%s", err, warningLines), fix)
}

// printAgentErrors prints the errors that all agents have logged recently. The measurement involves only two nodes, and
// so misses a fault such as a port that is in use on another node. The agents repeat such errors every minute.
func (t Test) printAgentErrors(ctx context.Context) {
	var logs strings.Builder
	if err := t.Client.Run(ctx, nil, &logs, "logs", "--selector="+agents, "--prefix", "--since=70s", "--tail=20"); err != nil {
		fmt.Fprintln(t.Progress, "warning: read the logs of the agents:", err)
	}
	for line := range strings.Lines(logs.String()) {
		if strings.Contains(line, "level=ERROR") {
			fmt.Fprintln(t.Progress, "warning:", cli.Plain(strings.TrimSpace(line)))
		}
	}
}
