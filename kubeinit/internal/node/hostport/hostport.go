// Package hostport restores the hostPort rules of running pods after a flush of the host's firewall rules. The CNI
// plug-in portmap writes those rules only when a pod starts. The container runtime caches the arguments and the result
// of each CNI call in a file, so this package repeats the call of portmap from that file.
package hostport

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
)

// The default paths of libcni's cache and of the plug-in.
const (
	CacheDir = "/var/lib/cni/results"
	Plugin   = "/opt/cni/bin/portmap"
)

// attachment is a file of the cache, of the kind cniCacheV1. It records how one pod was attached to one network.
type attachment struct {
	ContainerID, IfName string
	NetNS               string                                   // missing in the files of older runtimes
	Config              []byte                                   // the network's configuration, with its list of plug-ins
	CapabilityArgs      struct{ PortMappings []json.RawMessage } // the pod's hostPorts
	Result              json.RawMessage                          // what the plug-ins returned: the pod's interfaces and addresses
}

// Restore calls plugin for each running pod in cacheDir whose ports portmap has mapped. It continues after an error.
func Restore(ctx context.Context, cacheDir, plugin string) error {
	files, err := filepath.Glob(filepath.Join(cacheDir, "*"))
	errs := []error{err}
	for _, file := range files {
		if err := restore(ctx, file, plugin); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", file, err))
		}
	}
	return errors.Join(errs...)
}

// restore repeats portmap's call for the pod of one cache file. It skips a pod that has ended or maps no port.
func restore(ctx context.Context, file, plugin string) error {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the pod has ended
	}
	if err != nil {
		return err
	}
	var a attachment
	if err := json.Unmarshal(text, &a); err != nil {
		return err
	}
	if len(a.CapabilityArgs.PortMappings) == 0 {
		return nil
	}
	namespace := a.namespace()
	if namespace == "" {
		return nil // the cache survives a reboot, and the pod does not
	}
	request, err := a.request()
	if request == nil {
		return err // nil if the pod's network does not use portmap
	}
	for _, command := range []string{"DEL", "ADD"} { // the specification forbids two ADDs without a DEL between them
		c := exec.CommandContext(ctx, plugin)
		c.Stdin = bytes.NewReader(request)
		c.Env = append(os.Environ(), "CNI_COMMAND="+command, "CNI_CONTAINERID="+a.ContainerID, "CNI_IFNAME="+a.IfName,
			"CNI_NETNS="+namespace, "CNI_PATH="+filepath.Dir(plugin))
		if out, err := c.CombinedOutput(); err != nil {
			return fmt.Errorf("portmap %s: %w: %s", command, err, bytes.TrimSpace(out))
		}
	}
	return nil
}

// namespace returns the path of the pod's network namespace, or "" if that namespace does not exist. Older runtimes do
// not record NetNS, so namespace also tries the Sandbox of each interface in the result, which holds the same path.
func (a attachment) namespace() string {
	var result struct{ Interfaces []struct{ Sandbox string } }
	_ = json.Unmarshal(a.Result, &result) // portmap reports a damaged result
	paths := []string{a.NetNS}
	for _, i := range result.Interfaces {
		paths = append(paths, i.Sandbox)
	}
	for _, path := range paths {
		if _, err := os.Stat(path); err == nil {
			return path
		}
	}
	return ""
}

// request returns portmap's standard input, or nil if the pod's network does not use portmap. As the runtime does, it
// takes portmap's entry in the list of plug-ins, and adds the network's name and version, the result and the port mappings.
func (a attachment) request() ([]byte, error) {
	var list struct {
		Name, CNIVersion json.RawMessage
		Plugins          []map[string]json.RawMessage
	}
	if err := json.Unmarshal(a.Config, &list); err != nil {
		return nil, err
	}
	mappings, err := json.Marshal(map[string][]json.RawMessage{"portMappings": a.CapabilityArgs.PortMappings})
	if err != nil {
		return nil, err
	}
	for _, config := range list.Plugins {
		if string(config["type"]) == `"portmap"` {
			config["name"] = list.Name
			config["cniVersion"] = list.CNIVersion
			config["prevResult"] = a.Result
			config["runtimeConfig"] = mappings
			return json.Marshal(config)
		}
	}
	return nil, nil
}
