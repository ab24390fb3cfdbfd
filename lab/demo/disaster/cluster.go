package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// laboratory are the settings that the laboratory's machines need; see demo-kube's inventory.
const laboratory = `cluster:
  version: "1.34"
  allowCgroupV1: true
  containerd:
    extraToml: |
      [plugins."io.containerd.grpc.v1.cri"]
      restrict_oom_score_adj = true
  kubeProxy: {conntrackMaxPerCore: 0, conntrackMin: 0}
`

// foreignInventory is another cluster with the same name, so that only its CA tells it apart.
const foreignInventory = laboratory + `  name: planet
  cni: none
sites:
  - {name: site10, prefixes: [192.168.10.0/24], mesh: none}
hosts:
  - {name: master03, site: site10, nodeIP: 192.168.10.103, roles: [control-plane]}
`

// inventory is the cluster with its current control plane. With a role, it also has the foreign host.
func (d *demo) inventory(foreignRole string) string {
	plane := func(name, role string) string {
		return fmt.Sprintf("  - {name: %s, site: site10, nodeIP: %s, roles: [%s]}\n", name, d.world.Host(name).Addr(), role)
	}
	text := laboratory + `  name: planet
  encryptSecrets: true
sites:
  - {name: site10, prefixes: [192.168.10.0/24], gateways: [gw10]}
  - {name: site20, prefixes: [192.168.20.0/24], gateways: [gw20]}
hosts:
  - {name: gw10, site: site10, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw20, site: site20, nodeIP: 192.168.20.1, roles: [gateway]}
  - {name: node01, site: site20, nodeIP: 192.168.20.101, roles: [worker]}
  - {name: node02, site: site20, nodeIP: 192.168.20.102, roles: [worker]}
`
	if foreignRole != "" {
		text += plane(foreign, foreignRole)
	}
	return text + plane(d.plane, "control-plane")
}

func (d *demo) writeInventory(name, text string) error {
	o := d.world.Operator()
	return o.Net().WriteFile(filepath.Join(o.Home(), name), d.world.Assets().Inventory([]byte(text)), 0o644)
}

// canary is the content of the Secret and of the file in the volume.
const (
	canary = "canary"
	volume = "/srv/volume"
)

// canaries are a Secret, and a pod on node01 with a volume that the kubelet mounts.
const canaries = `{"apiVersion":"v1","kind":"Secret","metadata":{"name":"canary"},"stringData":{"word":"` + canary + `"}}
{"apiVersion":"v1","kind":"PersistentVolume","metadata":{"name":"canary"},"spec":{"capacity":{"storage":"1Mi"},"accessModes":["ReadWriteOnce"],
"local":{"path":"` + volume + `"},"claimRef":{"namespace":"default","name":"canary"},
"nodeAffinity":{"required":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"kubernetes.io/hostname","operator":"In","values":["node01"]}]}]}}}}
{"apiVersion":"v1","kind":"PersistentVolumeClaim","metadata":{"name":"canary"},"spec":{"volumeName":"canary","accessModes":["ReadWriteOnce"],"resources":{"requests":{"storage":"1Mi"}}}}
{"apiVersion":"v1","kind":"Pod","metadata":{"name":"canary"},"spec":{"nodeName":"node01","volumes":[{"name":"data","persistentVolumeClaim":{"claimName":"canary"}}],
"containers":[{"name":"web","image":"` + kubelab.WebImage + `","imagePullPolicy":"IfNotPresent","volumeMounts":[{"name":"data","mountPath":"/data"}]}]}}`

// intact checks that the cluster has its CA, its Secret, its three nodes and the mounted file.
func (d *demo) intact(ctx context.Context) error {
	ca, err := d.sh(ctx, d.plane, `[ "$(kubectl get secret canary -o jsonpath={.data.word} | base64 -d)" = `+canary+` ]
kubectl wait --for=condition=Ready --timeout=120s node/node01 node/node02 node/`+d.plane+` pod/canary >&2
[ "$(kubectl get nodes -o name | wc -l)" = 3 ]
cat /etc/kubernetes/pki/ca.crt`)
	if err != nil {
		return err
	}
	if ca != d.ca {
		return errors.New("the cluster has another CA")
	}
	_, err = d.sh(ctx, workers[0], "grep -x "+canary+" /var/lib/kubelet/pods/*/volumes/kubernetes.io~local-volume/canary/thesis")
	return err
}
