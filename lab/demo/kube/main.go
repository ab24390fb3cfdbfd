// Kube builds the reference deployment out of machines of a laboratory,
// three isolated LANs with a load balancer, three control planes and four
// workers, makes one network of them with meshd and one Kubernetes cluster with
// kubeinit, shows that it works, and takes everything down again. All programs
// of the cluster are the real ones.
//
// It needs root, 4 GiB of memory and, the first time, half an hour. This is make demo-kube.
package main

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

//go:embed inventory.yaml
var inventory []byte

var (
	config   = kubeharness.Config{Options: kubelab.Options{Containerd: kubelab.ContainerdStock, Meshd: "bin/meshd"}, Timeout: 20 * time.Minute}
	kubeinit = flag.String("kubeinit", "bin/kubeinit", "kubeinit program for the operator")
	endpoint = flag.String("endpoint", "proxy", "the load balancer of the API endpoint: proxy or haproxy")
	site30   = flag.String("site30", "meshd", "what takes site 30 into the mesh: meshd, or openvpn, on a router without meshd")
)

func main() {
	config.AddFlags()
	harness.Main("demo-kube", run)
}

// demo is one run.
type demo struct {
	out       io.Writer
	kubeinit  string
	inventory []byte
	world     *kubelab.World
	leftovers []string

	ready, nodes, pods, sites, pairs, reached int
}

func run(ctx context.Context, out io.Writer) (err error) {
	d := &demo{out: out, inventory: bytes.Replace(inventory, []byte("endpoint: proxy"), []byte("endpoint: "+*endpoint), 1)}
	switch *site30 {
	case "meshd":
	case "openvpn":
		config.OpenVPN = "gw10"
		d.inventory = behindOpenVPN(d.inventory)
	default:
		return fmt.Errorf("-site30 %s: want meshd or openvpn", *site30)
	}
	if d.kubeinit, err = filepath.Abs(*kubeinit); err != nil {
		return err
	}
	leftovers, err := config.Run(ctx, out, d.show)
	if err != nil {
		return err
	}
	result := fmt.Sprintf("demo-kube: nodes %d/%d ready, pods %d/4 across %d sites, pairs %d/%d,",
		d.ready, d.nodes, d.pods, d.sites, d.reached, d.pairs)
	return errors.Join(harness.Conclude(out, result, append(d.leftovers, leftovers...)),
		harness.Expect(result, "demo-kube: nodes 7/7 ready, pods 4/4 across 2 sites, pairs 12/12,"))
}

// behindOpenVPN is an inventory in which the router of site 30 runs no meshd and is not a host.
func behindOpenVPN(inventory []byte) []byte {
	site := []byte("gateways: [gw30]")
	attached := fmt.Appendf(nil, "mesh: openvpn, via: gw10, router: {address: 192.168.30.1, interface: %s}", kubelab.OpenVPNInterface)
	var out []byte
	for line := range bytes.Lines(inventory) {
		if !bytes.Contains(line, []byte("{name: gw30,")) {
			out = append(out, bytes.Replace(line, site, attached, 1)...)
		}
	}
	return out
}

func (d *demo) show(ctx context.Context, world *kubelab.World) error {
	d.world = world
	before, err := kubeharness.StartMesh(ctx, world)
	if err != nil {
		return err
	}
	file := filepath.Join(d.world.Operator().Home(), "cluster.yaml")
	d.inventory = d.world.Assets().Inventory(d.inventory)
	if err := d.world.Operator().Net().WriteFile(file, d.inventory, 0o644); err != nil {
		return err
	}
	fmt.Fprintf(d.out, "\nThe inventory, on the operator's workstation:\n\n%s\n", d.inventory)
	plan, err := d.operate(ctx, "plan", "-f", "cluster.yaml")
	if err != nil {
		return err
	}
	if lines := kubelab.Instructions(plan); lines != "" {
		fmt.Fprintf(d.out, "\n(people type these lines, where the comments say)\n")
		if err := d.world.Type(ctx, lines); err != nil {
			return err
		}
	}
	for range 2 {
		if _, err := d.operate(ctx, "apply", "-f", "cluster.yaml", "--yes"); err != nil {
			return err
		}
	}
	if err := d.workload(ctx); err != nil {
		return err
	}
	if _, err := d.operate(ctx, "reset", "-f", "cluster.yaml", "--yes"); err != nil {
		return err
	}
	d.leftovers, err = before.Leftovers(ctx, world)
	return err
}

// operate shows a command of the operator, runs it and returns what it printed.
func (d *demo) operate(ctx context.Context, args ...string) (string, error) {
	fmt.Fprintf(d.out, "\noperator$ kubeinit %s\n", strings.Join(args, " "))
	c := d.world.Operator().Command(ctx, d.kubeinit, args...)
	var printed bytes.Buffer
	c.Stdout, c.Stderr = io.MultiWriter(d.out, &printed), d.out
	began := time.Now()
	err := c.Run()
	fmt.Fprintf(d.out, "(%.1f s)\n", time.Since(began).Seconds())
	return printed.String(), err
}

// kubectl runs on a control plane.
func (d *demo) kubectl(ctx context.Context, stdin string, args ...string) (string, error) {
	c := d.world.Host("master01").Command(ctx, append([]string{"kubectl"}, args...)...)
	var out, problem bytes.Buffer
	c.Stdin, c.Stdout, c.Stderr = strings.NewReader(stdin), &out, &problem
	if err := c.Run(); err != nil {
		return "", fmt.Errorf("kubectl %s: %w: %s", strings.Join(args, " "), err, problem.Bytes())
	}
	return out.String(), nil
}

// web is a Deployment with a replica on every worker.
const web = `{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"web"},"spec":{"replicas":4,
"selector":{"matchLabels":{"app":"web"}},"template":{"metadata":{"labels":{"app":"web"}},"spec":{
"topologySpreadConstraints":[{"maxSkew":1,"topologyKey":"kubernetes.io/hostname","whenUnsatisfiable":"DoNotSchedule","labelSelector":{"matchLabels":{"app":"web"}}}],
"containers":[{"name":"web","image":"` + kubelab.WebImage + `","imagePullPolicy":"IfNotPresent","ports":[{"containerPort":8080}],
"env":[{"name":"NODE_NAME","valueFrom":{"fieldRef":{"fieldPath":"spec.nodeName"}}}]}]}}}}`

func (d *demo) workload(ctx context.Context) error {
	if _, err := d.kubectl(ctx, "", "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=120s"); err != nil {
		return err
	}
	text, err := d.kubectl(ctx, "", "get", "nodes", "-o", "wide")
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "\nmaster01$ kubectl get nodes -o wide\n%s", text)
	for _, line := range strings.Split(strings.TrimSpace(text), "\n")[1:] {
		d.nodes++
		if f := strings.Fields(line); len(f) > 1 && f[1] == "Ready" {
			d.ready++
		}
	}
	if _, err := d.kubectl(ctx, web, "apply", "-f", "-"); err != nil {
		return err
	}
	if _, err := d.kubectl(ctx, "", "rollout", "status", "deployment/web", "--timeout=120s"); err != nil {
		return err
	}
	if text, err = d.kubectl(ctx, "", "get", "pods", "-o", "wide"); err != nil {
		return err
	}
	fmt.Fprintf(d.out, "\nmaster01$ kubectl get pods -o wide\n%s\n", text)
	return d.pairsOf(ctx)
}

// pairsOf has every pod send a request to every other pod.
func (d *demo) pairsOf(ctx context.Context) error {
	text, err := d.kubectl(ctx, "", "get", "pods", "-l", "app=web", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.podIP} {.spec.nodeName}{"\n"}{end}`)
	if err != nil {
		return err
	}
	sites := map[string]bool{}
	var pods [][]string
	for line := range strings.Lines(text) {
		if f := strings.Fields(line); len(f) == 3 {
			pods = append(pods, f)
			sites[d.world.Host(f[2]).Addr().String()[:len("192.168.20")]] = true
		}
	}
	d.pods, d.sites = len(pods), len(sites)
	for _, from := range pods {
		for _, to := range pods {
			if from[0] == to[0] {
				continue
			}
			d.pairs++
			answer, err := d.kubectl(ctx, "", "exec", from[0], "--", "/web", "-get", "http://"+to[1]+":8080/")
			if err != nil {
				fmt.Fprintf(d.out, "%s (%s) to %s (%s): %v\n", from[0], from[2], to[0], to[2], err)
				continue
			}
			fmt.Fprintf(d.out, "%s (%s) requests %s: %s\n", from[0], from[2], to[1], strings.TrimSpace(answer))
			d.reached++
		}
	}
	return nil
}
