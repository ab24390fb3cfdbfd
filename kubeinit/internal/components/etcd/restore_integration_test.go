//go:build integration

package etcd

import (
	"os/exec"
	"strings"
	"testing"
)

// Patroni runs an etcd on the host, or a pod runs a whole cluster in its own network namespace.
func TestRestoreWaitsOnlyForTheClustersEtcd(t *testing.T) {
	const host = `mkdir "$0/manifests" && touch "$0/manifests/etcd.yaml" "$0/manifests/kube-apiserver.yaml"
cp /bin/sh "$0/etcd" && mkfifo "$0/started" "$0/never"
$3 "$0/etcd" -c 'echo >"$0/started"; read -r _ <"$0/never"' "$0" "--cert-file=$0/$4/server.crt" &
read -r _ <"$0/started"
sh -c "sleep() { :; }; $1" stop "$0" "$0/data" id 0 kube-apiserver etcd 2>&1
sh -c "$2" state "$0" "$0/data" id`
	for name, tt := range map[string]struct{ prefix, certs, want string }{
		"Patroni's": {"", "patroni", "none"},
		"a pod's":   {"unshare --net", "pki/etcd", "none"},
		"our own":   {"", "pki/etcd", "etcd did not stop\nnone\nstopping"},
	} {
		out, err := exec.CommandContext(t.Context(), "unshare", "--pid", "--fork", "--mount-proc", "sh", "-c", host, t.TempDir(), stopScript, stateScript, tt.prefix, tt.certs).CombinedOutput()
		if got := strings.TrimSpace(string(out)); err != nil || got != tt.want {
			t.Errorf("%s: %q, %v; want %q", name, got, err, tt.want)
		}
	}
}

// The kubelet starts the container once more after the manifest is gone. sleep is the clock here.
func TestRestoreNoticesAProcessThatComesBack(t *testing.T) {
	const host = `mkdir "$0/manifests" && cp /bin/sh "$0/etcd" && mkfifo "$0/started" "$0/never"
restart='sleep() { "$etc/etcd" -c "echo >$etc/started; read -r _ <$etc/never" "--cert-file=$etc/pki/etcd/server.crt" & read -r _ <"$etc/started"; }'
sh -c "$restart; $1" stop "$0" "$0/data" id 0 etcd 2>&1`
	out, err := exec.CommandContext(t.Context(), "unshare", "--pid", "--fork", "--mount-proc", "sh", "-c", host, t.TempDir(), stopScript).CombinedOutput()
	if got := strings.TrimSpace(string(out)); got != "etcd did not stop" {
		t.Errorf("%q, %v", got, err)
	}
}
