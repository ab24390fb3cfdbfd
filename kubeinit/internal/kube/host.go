package kube

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
)

// KubeadmActive reports whether kubeadm is at work on a host.
func KubeadmActive(ctx context.Context, h host.Host) (bool, error) {
	for _, unit := range []string{"kubeadm-init", "kubeadm-join"} {
		if running, err := UnitActive(ctx, h, unit); err != nil || running {
			return running, err
		}
	}
	return false, nil
}

// ConfigFile is where a file for kubeadm lies on a host while it is needed.
func ConfigFile(name string) string { return host.UnitDir + "/kubeadm-" + name + ".yaml" }

// WithConfig has a file with secrets on a host as long as use runs.
func WithConfig(ctx context.Context, h host.Host, name string, text []byte, use func(file string) error) error {
	file := ConfigFile(name)
	if err := h.WriteFile(ctx, file, text, 0o600); err != nil {
		return err
	}
	err := use(file)
	// Also when ctx has ended: no secret stays.
	return errors.Join(err, h.Remove(context.WithoutCancel(ctx), file))
}

// UnitActive reports whether a transient unit of kubeinit runs.
func UnitActive(ctx context.Context, h host.Host, unit string) (bool, error) {
	_, err := h.Run(ctx, host.Command{Args: []string{"systemctl", "is-active", "--quiet", "kubeinit-" + unit + ".service"}})
	if _, ran := errors.AsType[*host.ExitError](err); ran {
		return false, nil
	}
	return err == nil, err
}

// ListensFunc is a function of the shell that succeeds if somebody listens on a TCP
// port: 0A is the state (TCP_LISTEN of the kernel's net/tcp_states.h).
const ListensFunc = `listens() { cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk -v p="$(printf ':%04X' "$1")" '$4 == "0A" && substr($2, length($2) - 4) == p { found = 1 } END { exit !found }'; }
`

// StopSeconds is how long a static pod may take to stop, in seconds. It has a grace
// period of 30 by default (terminationGracePeriodSeconds), and the kubelet looks
// at its directory every 20 where nothing tells it of changes (fileCheckFrequency).
const StopSeconds = 120

// restartKubeletScript starts the kubelet and kube-proxy anew, the latter without its tables: until
// Kubernetes 1.35 one that has just started takes the chains that it finds for complete, and
// its predecessor may have emptied them (epChainSkipUpdate, pkg/proxy/nftables/proxier.go).
const restartKubeletScript = `proxies() { grep -lsx kube-proxy /proc/[0-9]*/comm | sed 's,/comm$,,; s,.*/,,'; }
systemctl stop kubelet.service
proxies | xargs -r kill
for i in 1 2 3 4 5 6 7 8 9 10; do [ -n "$(proxies)" ] || break; sleep 0.5; done
for family in ip ip6; do nft delete table $family kube-proxy 2>/dev/null || true; done
systemctl start kubelet.service
`

// RestartKubelet has a node register that joined after the snapshot was taken: a kubelet
// does that only when it starts. Its pods run on, but for kube-proxy.
func RestartKubelet(ctx context.Context, h host.Host, _ func(string)) error {
	_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", restartKubeletScript, "kubeinit-node"}})
	return err
}
