// Package cnicache reads the addresses of a node's pods from the cache that libcni keeps for containerd and CRI-O.
// The cache has a pod's addresses before the pod's first container starts. The kubelet reports them up to a second after
// that start, and much later over a slow link.
package cnicache

import (
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
)

// Pod is a pod that has a network.
type Pod struct {
	Namespace, UID string
	Addresses      []string
}

// Cache reads the directory of libcni's cache, and parses each file only once. It is not safe for concurrent use.
type Cache struct {
	dir   string
	files map[string]Pod // the parsed files, by name
}

// New returns the cache in a directory, usually /var/lib/cni/results.
func New(dir string) *Cache { return &Cache{dir: dir} }

// Pods returns what the cache holds now. It leaves out what it cannot read: the kubelet reports those pods anyway.
func (c *Cache) Pods() (pods []Pod) {
	entries, _ := os.ReadDir(c.dir)
	old := c.files
	c.files = make(map[string]Pod)
	for _, entry := range entries {
		pod, ok := old[entry.Name()] // the name contains the ID of the sandbox, so it is never reused for another pod
		if !ok {
			text, _ := os.ReadFile(filepath.Join(c.dir, entry.Name()))
			pod, ok = parse(text)
			if !ok { // the file is still being written
				continue
			}
		}
		c.files[entry.Name()] = pod
		if pod.UID != "" && len(pod.Addresses) > 0 {
			pods = append(pods, pod)
		}
	}
	return pods
}

// parse decodes a file of the cache, which is a cachedInfo of libcni/api.go. If the text cannot be decoded, ok is false.
// Both runtimes call a pod's own interface eth0. The file of any other interface gives an empty Pod.
func parse(text []byte) (pod Pod, ok bool) {
	var file struct {
		IfName  string
		CNIArgs [][2]string
		Result  struct {
			IPs []struct{ Address netip.Prefix }
		}
	}
	if err := json.Unmarshal(text, &file); err != nil {
		return Pod{}, false
	}
	if file.IfName != "eth0" {
		return Pod{}, true
	}
	for _, arg := range file.CNIArgs {
		switch arg[0] {
		case "K8S_POD_NAMESPACE":
			pod.Namespace = arg[1]
		case "K8S_POD_UID":
			pod.UID = arg[1]
		}
	}
	for _, ip := range file.Result.IPs {
		if address := ip.Address.Addr(); address.IsGlobalUnicast() {
			pod.Addresses = append(pod.Addresses, address.String())
		}
	}
	return pod, true
}
