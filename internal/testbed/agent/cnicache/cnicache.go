// Package cnicache reads the addresses of a node's pods from the cache that libcni keeps for containerd and CRI-O.
// They are there before the first container starts. The kubelet reports them up to a second after it, and over a slow
// link much later.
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

// Cache is for one goroutine.
type Cache struct {
	dir   string
	files map[string]Pod
}

// New returns the cache in a directory, usually /var/lib/cni/results.
func New(dir string) *Cache { return &Cache{dir: dir} }

// Pods returns what the cache holds now. It leaves out what it cannot read: the kubelet reports those pods anyway.
func (c *Cache) Pods() (pods []Pod) {
	entries, _ := os.ReadDir(c.dir)
	old := c.files
	c.files = make(map[string]Pod)
	for _, entry := range entries {
		pod, ok := old[entry.Name()] // the name has the ID of the sandbox
		if !ok {
			text, _ := os.ReadFile(filepath.Join(c.dir, entry.Name()))
			if pod, ok = parse(text); !ok { // still being written
				continue
			}
		}
		if c.files[entry.Name()] = pod; pod.UID != "" && len(pod.Addresses) > 0 {
			pods = append(pods, pod)
		}
	}
	return pods
}

// parse reads cachedInfo of libcni/api.go. Both runtimes call a pod's own interface eth0.
func parse(text []byte) (pod Pod, ok bool) {
	var file struct {
		IfName  string
		CNIArgs [][2]string
		Result  struct {
			IPs []struct{ Address netip.Prefix }
		}
	}
	if err := json.Unmarshal(text, &file); err != nil || file.IfName != "eth0" {
		return pod, err == nil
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
