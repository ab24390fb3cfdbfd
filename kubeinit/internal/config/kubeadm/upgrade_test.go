package kubeadm

import (
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
)

func TestUpgradeConfigurationByMinor(t *testing.T) {
	for _, v := range versions {
		for name, c := range map[string]Cluster{"upgrade": cluster(v), "upgrade-laboratory": laboratory(v)} {
			got, err := Upgrade(c)
			if err != nil {
				t.Fatal(err)
			}
			golden.Check(t, name+"-1."+v.Tag()[3:5]+".yaml", got)
		}
	}
}

func TestVersionOfAManifest(t *testing.T) {
	for text, want := range map[string]string{
		"spec:\n  containers:\n  - command:\n    - kube-apiserver\n    image: registry.k8s.io/kube-apiserver:v1.37.2\n    imagePullPolicy: IfNotPresent\n": "v1.37.2",
		"    image: mirror.example:5000/k8s/kube-scheduler:v1.38.0-rc.1\n":                                                                                 "v1.38.0-rc.1",
		"    image: \"registry.k8s.io/kube-controller-manager:v1.36.1_patched\"\n":                                                                         "v1.36.1+patched",
		"  - image: registry.k8s.io/kube-proxy:v1.36.1@sha256:0123\n":                                                                                      "v1.36.1",
		"    image: registry.k8s.io/etcd:3.6.5-0\n":                                                                                                        "",
		"# image: registry.k8s.io/kube-apiserver:v1.1.1\n":                                                                                                 "",
		"": "",
	} {
		if got := ManifestVersion([]byte(text)); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}
