package inventory

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

const clusterOfOne = `
sites: [{name: a, prefixes: [192.0.2.0/24], mesh: none}]
hosts: [{name: m, site: a, nodeIP: 192.0.2.1, roles: [control-plane]}]
`

func TestOptionsAreReadByTheirNames(t *testing.T) {
	inv, err := Parse("/inv/cluster.yaml", []byte(`cluster:
  name: planet
  apiServer:
    oidc-issuer-url: https://id.example.org/realms/a
    oidc-client-id: kubernetes
    oidc-required-claim: [a=b, c=d]
    audit-policy-file: policy.yaml
    audit-log-maxage: 30
  kubelet:
    maxPods: 200
    evictionHard: {memory.available: 5%, nodefs.available: 2Gi}
    systemReserved: {cpu: 500m, memory: 1Gi}
    serializeImagePulls: false
    allowedUnsafeSysctls: [net.core.somaxconn]
`+clusterOfOne))
	if err != nil {
		t.Fatal(err)
	}
	want := []Options{{
		"oidc-issuer-url": "https://id.example.org/realms/a", "oidc-client-id": "kubernetes", "oidc-required-claim": []string{"a=b", "c=d"},
		"audit-policy-file": "/inv/policy.yaml", "audit-log-maxage": 30,
	}, {
		"maxPods": 200, "evictionHard": map[string]string{"memory.available": "5%", "nodefs.available": "2Gi"},
		"systemReserved": map[string]string{"cpu": "500m", "memory": "1Gi"}, "serializeImagePulls": false, "allowedUnsafeSysctls": []string{"net.core.somaxconn"},
	}}
	if diff := cmp.Diff(want, []Options{inv.Cluster.APIServer, inv.Cluster.Kubelet}); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

func TestMorePodsThanAddressesAreAWarning(t *testing.T) {
	for lines, want := range map[string]int{"kubelet: {maxPods: 300}": 1, "kubelet: {maxPods: 253}": 0, "kubelet: {maxPods: 300}\n  cni: none": 0} {
		inv, err := Parse("f.yaml", []byte("cluster:\n  name: planet\n  "+lines+"\n"+clusterOfOne))
		if err != nil {
			t.Fatal(err)
		}
		found := 0
		for _, w := range inv.Warnings {
			if strings.Contains(w.Error(), "f.yaml:3: cluster.kubelet.maxPods: 300 pods, and a node has 253 addresses") {
				found++
			}
		}
		if found != want {
			t.Errorf("%s: warnings %v", lines, inv.Warnings)
		}
	}
}

func TestOptionsThatAreWrongAreNamedWithLineAndFix(t *testing.T) {
	for _, tt := range []struct{ lines, want string }{
		{"apiServer: {insecure-port: 8080}", "cluster.apiServer.insecure-port: cannot be set here; want nothing: Kubernetes 1.24 removed it"},
		{"apiServer: {oidc-issuer-uri: a}", "want oidc-issuer-url"},
		{"apiServer: {service-cluster-ip-range: 10.0.0.0/8}", "want serviceSubnet"},
		{"apiServer: {oidc-issuer-url: 'http://id.example.org', oidc-client-id: a}", "want a URL that begins with https://"},
		{"apiServer: {oidc-client-id: a}", "OIDC is incomplete; want oidc-issuer-url and oidc-client-id"},
		{"apiServer: {audit-log-maxage: 3}", "no audit log is written without a policy; want audit-policy-file"},
		{"apiServer: {enable-admission-plugins: AlwaysPullImages}", "want NodeRestriction,AlwaysPullImages"},
		{"apiServer: {tls-curve-preferences: X25519}\n  version: '1.35'", "Kubernetes 1.35 does not know it; want version 1.36 or later"},
		{"apiServer: 7", `cluster.apiServer: "7"; want lines such as`},
		{"networkPolicy: true\n  cni: none", "cluster.networkPolicy: is for cni: routes"},
		{"testbed: true\n  cni: none", "cluster.testbed: isolates tenants with cni: routes"},
		{"kubelet: {maxPods: many}", `"many"; want a whole number`},
		{"kubelet: {maxpods: 3}", "want maxPods"},
		{"kubelet: {cpuManagerPolicy: static}", "needs a drained node"},
		{"kubelet: {evictionHard: {memory: 3}}", "memory.available"},
		{"kubelet: {evictionSoft: {memory.available: 10%}}", "want evictionSoftGracePeriod with memory.available"},
		{"kubelet: {imageGCHighThresholdPercent: 70}", "70% is not more than imageGCLowThresholdPercent, 80%"},
		{"kubelet: {containerLogMaxFiles: 1}", "2 or more"},
		{"kubelet: {maxParallelImagePulls: 4}", "serializeImagePulls: false"},
		{"kubelet: {shutdownGracePeriodCriticalPods: 10s}", "a shorter one"},
		{"kubelet: {maxPods: 1, maxPods: 2}", "twice"},
		{"kubelet: {imageMaximumGCAge: -1d}", "want a duration"},
		{"kubelet: {shutdownGracePeriod: 23h, shutdownGracePeriodCriticalPods: 1d}", "a shorter one"},
		{"etcd: {election: 1d}", "is more than etcd accepts"},
	} {
		_, err := Parse("f.yaml", []byte("cluster:\n  name: planet\n  "+tt.lines+"\n"+clusterOfOne))
		if err == nil || !strings.Contains(err.Error(), tt.want) || !strings.HasPrefix(err.Error(), "f.yaml:3: ") {
			t.Errorf("%s: got %v, want %q", tt.lines, err, tt.want)
		}
	}
}

func TestOnlyDurationsWithDaysAreConverted(t *testing.T) {
	inv, err := Parse("f.yaml", []byte(`cluster:
  name: planet
  apiServer: {event-ttl: 2d, request-timeout: 90s}
  kubelet:
    imageMaximumGCAge: 7d
    imageMinimumGCAge: 0
    evictionSoftGracePeriod: {memory.available: 1d30m, nodefs.available: 1.5h}
`+clusterOfOne))
	if err != nil {
		t.Fatal(err)
	}
	want := []Options{{"event-ttl": "48h0m0s", "request-timeout": "90s"}, {
		"imageMaximumGCAge": "168h0m0s", "imageMinimumGCAge": "0",
		"evictionSoftGracePeriod": map[string]string{"memory.available": "24h30m0s", "nodefs.available": "1.5h"},
	}}
	if diff := cmp.Diff(want, []Options{inv.Cluster.APIServer, inv.Cluster.Kubelet}); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}
