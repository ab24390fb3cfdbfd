package kube

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// KubeadmActive reports whether kubeadm is running on a host.
func KubeadmActive(ctx context.Context, h host.Host) (bool, error) {
	for _, unit := range []string{"kubeadm-init", "kubeadm-join"} {
		if running, err := UnitActive(ctx, h, unit); err != nil || running {
			return running, err
		}
	}
	return false, nil
}

// ConfigFile is the path of a temporary kubeadm configuration file on a host.
func ConfigFile(name string) string { return host.UnitDir + "/kubeadm-" + name + ".yaml" }

// WithConfig writes a kubeadm configuration to ConfigFile(name) on a host, calls use with that path, and then removes the
// file, because text contains secrets.
func WithConfig(ctx context.Context, h host.Host, name string, text []byte, use func(file string) error) error {
	file := ConfigFile(name)
	if err := h.WriteFile(ctx, file, text, 0o600); err != nil {
		return err
	}
	err := use(file)
	// Remove the secrets even if ctx is cancelled.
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

// ListensFunc defines the shell function listens, which succeeds if a process listens on a TCP
// port. State 0A is TCP_LISTEN (the kernel's net/tcp_states.h).
const ListensFunc = `listens() { cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk -v p="$(printf ':%04X' "$1")" '$4 == "0A" && substr($2, length($2) - 4) == p { found = 1 } END { exit !found }'; }
`

// ProcessesFunc defines the shell function processes, which prints the IDs of the processes with
// the name $1 and the text $2 in their arguments, in the host's network namespace. The name alone
// is not enough: pods and other services run their own etcd, and even their own cluster.
const ProcessesFunc = `processes() { for c in $(grep -lsx -e "$1" /proc/[0-9]*/comm); do d=${c%/comm}; if [ "$d/ns/net" -ef /proc/self/ns/net ] && grep -qsaF -e "$2" "$d/cmdline"; then echo "${d##*/}"; fi; done; }
`

// StopSeconds is how long a static pod may take to stop, in seconds. A pod has a grace period of 30 s by default
// (terminationGracePeriodSeconds). A kubelet that gets no notification polls the manifest directory every 20 s
// (fileCheckFrequency).
const StopSeconds = 120

// restartKubeletScript restarts the kubelet and kube-proxy, and deletes kube-proxy's tables:
// until Kubernetes 1.35 a new kube-proxy assumes that existing chains are complete, although
// its predecessor may have flushed them (epChainSkipUpdate, pkg/proxy/nftables/proxier.go).
const restartKubeletScript = ProcessesFunc + `proxies() { processes kube-proxy =/var/lib/kube-proxy/; }
systemctl stop kubelet.service
proxies | xargs -r kill
for i in 1 2 3 4 5 6 7 8 9 10; do [ -n "$(proxies)" ] || break; sleep 0.5; done
for family in ip ip6; do nft delete table $family kube-proxy 2>/dev/null || true; done
systemctl start kubelet.service
`

// RestartKubelet restarts the kubelet and kube-proxy; other pods keep running. A kubelet
// registers its Node only at start, so this is needed after a restore of an older snapshot.
func RestartKubelet(ctx context.Context, h host.Host, _ func(string)) error {
	_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", restartKubeletScript, "kubeinit-node"}})
	return err
}
