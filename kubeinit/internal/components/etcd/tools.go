package etcd

// etcdTools defines shell functions that find etcd's tools without a running pod:
//
//   - "manifest" prints the path of etcd's manifest, which may be parked.
//   - "tool NAME" mounts an etcd image, and prints the path of the tool in that image, or else on the host. The image is
//     $image if that variable is set, and otherwise the image in the manifest.
//   - "unmount" removes the mount.
//
// The script's $1 must be kubeadm's directory, and $2 etcd's data directory.
// Images include etcdutl since Kubernetes uses etcd's own releases: registry.k8s.io/etcd:3.6.5-0.
const etcdTools = `etc=$1 data=$2 mnt=/run/kubeinit/etcd-image
unmount() { ctr -n k8s.io images unmount --rm "$mnt" >/dev/null 2>&1 || true; rmdir "$mnt" 2>/dev/null || true; }
manifest() { for m in "$etc/manifests/etcd.yaml" "$etc/kubeinit-etcd.yaml"; do [ ! -e "$m" ] || { echo "$m"; return; }; done; echo "$etc/manifests/etcd.yaml is missing" >&2; return 1; }
tool() {
	if [ -z "${image:-}" ]; then
		m=$(manifest) || return
		image=$(sed -n 's/^ *image: *//p' "$m" | head -n 1)
	fi
	if [ ! -e "$mnt/usr" ]; then
		unmount
		mkdir -p "$mnt"
		said=$(ctr -n k8s.io images mount "$image" "$mnt" 2>&1) || echo "$said" >&2
	fi
	for p in "$mnt/usr/local/bin/$1" "$(command -v "$1")"; do [ ! -x "$p" ] || { echo "$p"; return; }; done
	echo "neither $image nor this host has $1: put it into /usr/local/bin, in the version of that image" >&2
	return 1
}
`
