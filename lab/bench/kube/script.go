//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// proxyConfig is HAProxy before three control planes.
const proxyConfig = `defaults
  mode tcp
  timeout connect 5s
  timeout client 1h
  timeout server 1h
frontend api
  bind :6443
  default_backend planes
backend planes
  option tcp-check
  default-server check inter 2s fall 2 rise 1
  server master01 192.168.10.101:6443
  server master02 192.168.10.102:6443
  server master03 192.168.10.103:6443
`

// initConfig is what kubeadm init gets: version, address, token, key.
const initConfig = `apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: %[2]s}
bootstrapTokens: [{token: %[3]s}]
certificateKey: %[4]s
nodeRegistration:
  ignorePreflightErrors: [SystemVerification] # from 1.35 on it refuses the cgroups of the laboratory
  kubeletExtraArgs: [{name: node-ip, value: %[2]s}]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: %[1]s
controlPlaneEndpoint: 192.168.10.253:6443
networking: {podSubnet: 10.128.0.0/14}
controllerManager:
  extraArgs: [{name: allocate-node-cidrs, value: "false"}]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
failCgroupV1: false
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
conntrack: {maxPerCore: 0, min: 0}
`

// joinConfig is what kubeadm join gets: address, token; control planes get
// joinPlane too.
const (
	joinConfig = `apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  bootstrapToken: {apiServerEndpoint: "192.168.10.253:6443", token: %[2]s, unsafeSkipCAVerification: true}
nodeRegistration:
  ignorePreflightErrors: [SystemVerification] # from 1.35 on it refuses the cgroups of the laboratory
  kubeletExtraArgs: [{name: node-ip, value: %[1]s}]
`
	joinPlane = `controlPlane:
  localAPIEndpoint: {advertiseAddress: %[1]s}
  certificateKey: %[2]s
`
)

// conflist is the pod network of a node.
const conflist = `{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
"ipam": {"type": "host-local", "ranges": [[{"subnet": "10.128.%d.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]}}]}
`

// command is a line of the script: what is typed on a host, and its input.
type command struct{ host, text, stdin string }

// withScript prepares the machines, which is not measured, and then runs the
// commands of kubeadm from the operator's desk one after another.
func withScript(ctx context.Context, w *kubelab.World, _ options) (figure, error) {
	if err := each(ctx, w, preparation(w)); err != nil {
		return figure{}, err
	}
	commands, err := script(w)
	if err != nil {
		return figure{}, err
	}
	before, err := w.Usage()
	if err != nil {
		return figure{}, err
	}
	began := time.Now()
	if err := each(ctx, w, commands); err != nil {
		return figure{}, err
	}
	var f figure
	return f, f.finish(ctx, w, began, before)
}

// each runs commands until one fails.
func each(ctx context.Context, w *kubelab.World, commands []command) error {
	for _, c := range commands {
		if _, err := w.Operator().SSH(ctx, w.Host(c.host), c.text, strings.NewReader(c.stdin)); err != nil {
			return fmt.Errorf("%s: %s: %w", c.host, c.text, err)
		}
	}
	return nil
}

func preparation(w *kubelab.World) []command {
	out := []command{{"lb", "cat > /etc/haproxy/haproxy.cfg && systemctl enable --now haproxy && systemctl restart haproxy", proxyConfig}}
	for _, h := range w.Hosts() {
		if h.Name() != "lb" {
			out = append(out, command{h.Name(), "modprobe -a overlay br_netfilter && sysctl -w net.ipv4.ip_forward=1", ""})
		}
	}
	return out
}

// script is kubeadm init, two joins of control planes, four of workers, and the
// pod network of each.
func script(w *kubelab.World) ([]command, error) {
	secret := make([]byte, 32+11)
	if _, err := rand.Read(secret); err != nil {
		return nil, err
	}
	key, token := hex.EncodeToString(secret[:32]), hex.EncodeToString(secret[32:])
	token = token[:6] + "." + token[6:22]
	var out, network []command
	for i, h := range w.Hosts() {
		if h.Name() == "lb" {
			continue
		}
		address := h.Addr().String()
		text := "umask 077; cat > /root/kubeadm.yaml && kubeadm join --config /root/kubeadm.yaml"
		config := fmt.Sprintf(joinConfig, address, token)
		switch {
		case h.Name() == "master01":
			text = "umask 077; cat > /root/kubeadm.yaml && kubeadm init --config /root/kubeadm.yaml --upload-certs"
			config = fmt.Sprintf(initConfig, w.Assets().Version(), address, token, key)
		case strings.HasPrefix(h.Name(), "master"):
			config += fmt.Sprintf(joinPlane, address, key)
		}
		out = append(out, command{h.Name(), text, config})
		network = append(network, command{h.Name(), "mkdir -p /etc/cni/net.d && cat > /etc/cni/net.d/10-pods.conflist", fmt.Sprintf(conflist, i)})
	}
	return append(out, network...), nil
}
