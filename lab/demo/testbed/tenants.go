package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

const alice, bob user = "alice", "bob"

func (l *lab) addTenants(ctx context.Context) error {
	for _, u := range []user{alice, bob} {
		if err := l.shell(operator).Show(ctx, fmt.Sprintf("kubeinit tenant add %s -f cluster.yaml --cpu 2 --memory 1Gi --ttl 30d", u)); err != nil {
			return err
		}
		if _, err := l.shell(operator).Output(ctx, "", "sh", "-c", `mkdir "$0" && mv "$1" "$0"`, l.shell(u).Home(), string(u)+".kubeconfig"); err != nil {
			return err
		}
	}
	return nil
}

// webPod is a pod with the laboratory's HTTP server and client. spec and container are more fields, each with a comma.
func webPod(name, spec, container string) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {name: %s, labels: {app: %[1]s}}, spec: {%s terminationGracePeriodSeconds: 1, containers: [{%s name: web, image: %q}]}}\n",
		name, spec, container, kubelab.WebImage)
}

// refusals are objects that would get around the isolation, each with words of the API server's answer.
var refusals = []struct{ what, object, answer string }{
	{"more CPU than her quota", webPod("p", "", "resources: {limits: {cpu: 3}},"), "exceeded quota"},
	{"a CPU limit of 0", webPod("p", "", "resources: {requests: {cpu: 0}, limits: {cpu: 0}},"), "minimum cpu"},
	{"the node's network", webPod("p", "hostNetwork: true,", ""), "PodSecurity"},
	{"a probe of a LAN host", webPod("p", "", "readinessProbe: {tcpSocket: {host: 192.168.20.1, port: 22}},"), "PodSecurity"},
	{"an NFS volume", webPod("p", "volumes: [{name: v, nfs: {server: 192.168.20.1, path: /}}],", ""), "spec.volumes: tenants"},
	{"a control plane by name", webPod("p", "nodeName: master01,", ""), "spec.nodeName: tenants"},
	{"a toleration", webPod("p", "tolerations: [{operator: Exists}],", ""), "spec.tolerations: tenants"},
	{"a priority", webPod("p", "priorityClassName: system-node-critical,", ""), "spec.priorityClassName: tenants"},
	{"a NodePort", "{apiVersion: v1, kind: Service, metadata: {name: s}, spec: {type: NodePort, ports: [{port: 80}]}}", "services.nodeports"},
	{"an external IP", "{apiVersion: v1, kind: Service, metadata: {name: s}, spec: {externalIPs: [192.168.20.1], ports: [{port: 80}]}}", "spec.externalIPs: tenants"},
	{"her own endpoints", "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: s}, addressType: IPv4}", "cannot create"},
	{"her own quota", "{apiVersion: v1, kind: ResourceQuota, metadata: {name: q}}", "cannot create"},
	{"an object in bob's namespace", "{apiVersion: v1, kind: ConfigMap, metadata: {name: c, namespace: tenant-bob}}", "cannot create"},
}

// showIsolation fails if alice can do what a tenant must not.
func (l *lab) showIsolation(ctx context.Context) error {
	fmt.Fprintln(l.out, "\nalice asks the API for:")
	for _, r := range refusals {
		_, err := l.shell(alice).Output(ctx, "---\n"+r.object, "kubectl", "create", "--dry-run=server", "--validate=false", "-f", "-")
		if err == nil || !strings.Contains(err.Error(), r.answer) {
			return errors.Join(fmt.Errorf("alice asks for %s: want a refusal with %q", r.what, r.answer), err)
		}
		fmt.Fprintf(l.out, "  %-32s refused\n", r.what)
	}
	on := func(node string) string { return "nodeSelector: {kubernetes.io/hostname: " + node + "}," }
	service := "---\n{apiVersion: v1, kind: Service, metadata: {name: far}, spec: {selector: {app: far}, ports: [{port: 8080}]}}"
	for _, u := range []user{alice, bob} {
		if _, err := l.shell(u).Output(ctx, webPod("near", on(spare), "")+webPod("far", on("node01"), "")+service, "kubectl", "create", "-f", "-"); err != nil {
			return err
		}
	}
	if err := l.showConnections(ctx); err != nil {
		return err
	}
	for _, u := range []user{alice, bob} {
		if _, err := l.shell(u).Output(ctx, "", "kubectl", "delete", "pod/near", "pod/far", "service/far"); err != nil {
			return err
		}
	}
	return nil
}

// showConnections has alice's pod on the lent server, and that on node01, fetch pages.
func (l *lab) showConnections(ctx context.Context) error {
	pods := map[user][]string{} // addresses of far and near
	for _, u := range []user{alice, bob} {
		text, err := l.shell(u).Output(ctx, "", "kubectl", "wait", "pod/far", "pod/near", "--for=condition=Ready", "--timeout=3m", "-o", "jsonpath={.status.podIP} ")
		if pods[u] = strings.Fields(text); err != nil || len(pods[u]) != 2 {
			return errors.Join(fmt.Errorf("the pods of %s have the addresses %q", u, text), err)
		}
	}
	for _, h := range []*netlab.Host{l.world.Operator().Net(), l.world.Host("gw20").Net(), l.world.Host("node01").Net()} {
		listener, err := h.Listen(ctx, "tcp", "0.0.0.0:8080")
		if err != nil {
			return err
		}
		server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello") })}
		defer server.Close()
		go server.Serve(listener) //nolint:errcheck // ends with Close
	}
	targets := []struct {
		from, what, address string
		open                bool
	}{
		{"near", "her pod on another continent", pods[alice][0], true},
		{"near", "her Service, by name", "far", true},
		{"far", "the host that Zurich allows", "192.168.10.250", true},
		{"near", "bob's pod on the same node", pods[bob][1], false},
		{"near", "bob's pod on another node", pods[bob][0], false},
		{"near", "a host in Kyoto's LAN", "192.168.20.1", false},
		{"far", "its own node", "192.168.20.101", false},
	}
	// A closed target proves something only if it answers others.
	for _, t := range targets {
		if t.open {
			continue
		}
		if _, err := l.world.Host("master01").Exec(ctx, "curl", "-sS", "--retry", "10", "--retry-connrefused", "http://"+t.address+":8080/"); err != nil {
			return err
		}
	}
	var g errgroup.Group
	for _, t := range targets {
		g.Go(func() error {
			_, err := l.shell(alice).Output(ctx, "", "kubectl", "exec", t.from, "--", "/web", "-get", "http://"+t.address+":8080/")
			if !t.open && (err == nil || !strings.Contains(strings.ToLower(err.Error()), "timeout")) {
				return errors.Join(fmt.Errorf("alice's pod connects to %s: want a timeout", t.what), err)
			}
			if t.open {
				return err
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	fmt.Fprintln(l.out, "a pod of alice connects to:")
	for _, t := range targets {
		fmt.Fprintf(l.out, "  %-32s %s\n", t.what, map[bool]string{true: "answers", false: "blocked"}[t.open])
	}
	return nil
}
