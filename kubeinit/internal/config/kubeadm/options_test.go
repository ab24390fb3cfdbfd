package kubeadm

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// withOptions is a cluster with those that testdata/apiserver-options.yaml has.
func withOptions() Cluster {
	return Cluster{
		WorkerLatency: LatencyMedium,
		APIServer: Flags(inventory.Options{
			"oidc-issuer-url": "https://id.example.org", "oidc-client-id": "k", "oidc-required-claim": []string{"a=b", "c=d"},
			"audit-policy-file": "policy.yaml", "enable-admission-plugins": "NodeRestriction,AlwaysPullImages",
		}, map[string]string{"audit-policy-file": OptionDir + "/audit-policy-file-12"}),
		Kubelet: inventory.Options{"maxPods": 200, "evictionHard": map[string]string{"memory.available": "5%"}},
	}
}

// manifestOf is what kubeadm 1.34.4 has written, without the order of its lists.
func manifestOf(t *testing.T, text []byte) map[string]any {
	t.Helper()
	var pod map[string]any
	if err := yaml.Unmarshal(text, &pod); err != nil {
		t.Fatal(err)
	}
	var sorted func(v any)
	sorted = func(v any) {
		switch v := v.(type) {
		case map[string]any:
			for _, inner := range v {
				sorted(inner)
			}
		case []any:
			for _, inner := range v {
				sorted(inner)
			}
			slices.SortFunc(v, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		}
	}
	sorted(pod)
	return pod
}

func readManifest(t *testing.T, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", "apiserver-"+name+".yaml"))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// What runs becomes what kubeadm would have made from the same inventory, and back.
func TestAPIServerThatRunsGetsItsOptions(t *testing.T) {
	plain, options := readManifest(t, "plain"), readManifest(t, "options")
	got, command, diffs, err := withOptions().AmendPod(APIServer, plain)
	if err != nil || len(diffs) != 11 || !slices.Contains(command, "--oidc-required-claim=c=d") {
		t.Fatalf("%v, %v, %q", err, diffs, command)
	}
	if diff := cmp.Diff(manifestOf(t, options), manifestOf(t, got)); diff != "" {
		t.Errorf("-kubeadm +amended:\n%s", diff)
	}
	if _, _, diffs, err := withOptions().AmendPod(APIServer, got); err != nil || len(diffs) > 0 {
		t.Errorf("a second time: %v, %v", err, diffs)
	}
	back := Cluster{APIServer: Flags(inventory.Options{}, nil), WorkerLatency: LatencyUsual}
	_, command, _, err = back.AmendPod(APIServer, got)
	if err != nil {
		t.Fatal(err)
	}
	_, before, _, err := Cluster{}.AmendPod(APIServer, plain)
	slices.Sort(command)
	slices.Sort(before)
	if diff := cmp.Diff(before, command); err != nil || diff != "" {
		t.Errorf("rolled back: %v, -want +got:\n%s", err, diff)
	}
}

// Who has set flags by hand and names none in the inventory keeps them.
func TestOptionsOfOthersStay(t *testing.T) {
	c := Cluster{}
	if _, _, diffs, err := c.AmendPod(APIServer, readManifest(t, "options")); err != nil || len(diffs) > 0 {
		t.Errorf("API server: %v, %v", err, diffs)
	}
	kubelet := []byte("kind: KubeletConfiguration\nfailSwapOn: false\nmaxPods: 70\nimageMinimumGCAge: 0s\n")
	if text, diffs, err := c.AmendKubelet(kubelet); err != nil || len(diffs) > 0 || string(text) != string(kubelet) {
		t.Errorf("kubelet: %v, %v", err, diffs)
	}
}

func TestKubeletsAndProxiesGetTheirOptions(t *testing.T) {
	text, diffs, err := withOptions().AmendKubelet([]byte("kind: KubeletConfiguration\nclusterDomain: cluster.local\nimageMinimumGCAge: 0s\nmaxPods: 110\npodPidsLimit: 9\n"))
	want := []Difference{
		{"kubelet evictionHard", "", "memory.available: 5%"}, {"kubelet failSwapOn", "", "false"},
		{"kubelet maxPods", "110", "200"}, {"kubelet mergeDefaultEvictionSettings", "", "true"},
		{"kubelet nodeStatusUpdateFrequency", "", "20s"}, {"kubelet podPidsLimit", "9", ""},
	}
	if diff := cmp.Diff(want, diffs); err != nil || diff != "" || !strings.Contains(string(text), "clusterDomain: cluster.local") {
		t.Errorf("%v, -want +got:\n%s\n%s", err, diff, text)
	}
	zero := 0
	c := Cluster{KubeProxy: inventory.KubeProxy{Mode: "iptables", ConntrackMaxPerCore: &zero}}
	text, diffs, err = c.AmendProxy([]byte("kind: KubeProxyConfiguration\nconntrack:\n  maxPerCore: null\n  min: 7\nmode: nftables\nclusterCIDR: a\n"))
	want = []Difference{{"kube-proxy conntrack maxPerCore", "", "0"}, {"kube-proxy mode", "nftables", "iptables"}}
	if diff := cmp.Diff(want, diffs); err != nil || diff != "" || !strings.Contains(string(text), "min: 7") {
		t.Errorf("%v, -want +got:\n%s\n%s", err, diff, text)
	}
}

func TestManifestOfOthersIsLeftAlone(t *testing.T) {
	for _, text := range []string{"", "kind: Pod", "spec: {containers: [{command: [sh, -c, x]}]}", "spec: {containers: [{}]}", "spec: {containers: [{}, {}]}", "spec: 7", "a: [", "spec: {containers: [7]}"} {
		if _, _, _, err := withOptions().AmendPod(APIServer, []byte(text)); err == nil {
			t.Errorf("%q is changed", text)
		}
	}
}

func TestAnonymousClientsAreLimitedUnlessTheAdministratorConfiguresAuthentication(t *testing.T) {
	oidc, own := Flag{"oidc-client-id", "k"}, Flag{"authentication-config", "/own.yaml"}
	for name, tt := range map[string]struct{ inventory, running, want []Flag }{
		"a cluster without the limit": {want: []Flag{anonymousFlag}},
		"a cluster with the limit":    {running: []Flag{anonymousFlag}, want: []Flag{anonymousFlag}},
		"OIDC enters the inventory":   {inventory: []Flag{oidc}, running: []Flag{anonymousFlag}, want: []Flag{oidc}},
		"OIDC leaves the inventory":   {inventory: []Flag{}, running: []Flag{oidc}, want: []Flag{anonymousFlag}},
		"OIDC by hand":                {running: []Flag{oidc}, want: []Flag{oidc}},
		"a file by hand":              {running: []Flag{own}, want: []Flag{own}},
	} {
		c := Cluster{LimitAnonymous: true, APIServer: tt.inventory}
		if got, _ := c.amendFlags(APIServer, tt.running, nil); !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}
