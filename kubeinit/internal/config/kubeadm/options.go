package kubeadm

import (
	"errors"
	"fmt"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Component is a program of the control plane, as kubeadm names it.
type Component string

// The programs whose flags follow from a Cluster.
const (
	APIServer         Component = "kube-apiserver"
	ControllerManager Component = "kube-controller-manager"
)

// OptionDir has the files that flags of API servers name, on each control plane.
const OptionDir = "/etc/kubernetes/kubeinit"

// Flag is an argument of a program. A name may come more than once.
type Flag struct{ Name, Value string }

// Flags are the options of an API server as its arguments. files are the places, on
// control planes, of the files that they name. Nil options have none: nil.
func Flags(o inventory.Options, files map[string]string) []Flag {
	if o == nil {
		return nil
	}
	out := []Flag{}
	for _, name := range inventory.APIServerOptions() {
		switch v := o[name].(type) {
		case nil:
		case []string:
			for _, text := range v {
				out = append(out, Flag{name, text})
			}
		default:
			if file := files[name]; file != "" {
				v = file
			}
			out = append(out, Flag{name, fmt.Sprint(v)})
		}
	}
	if o["audit-policy-file"] != nil {
		out = append(out, Flag{"audit-log-path", inventory.AuditLog})
		for name, value := range map[string]string{"audit-log-maxage": "30", "audit-log-maxbackup": "10", "audit-log-maxsize": "100"} {
			if o[name] == nil { // without them one file grows until the disk is full
				out = append(out, Flag{name, value})
			}
		}
	}
	slices.SortStableFunc(out, func(a, b Flag) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// args are the arguments of a component that follow from the cluster, beside those that
// never change.
func (c Cluster) args(of Component) []Flag {
	p := profiles[c.WorkerLatency]
	var out []Flag
	switch {
	case of == ControllerManager && p.grace > 0:
		out = append(out, Flag{"node-monitor-grace-period", p.grace.String()})
	case of == APIServer:
		if p.tolerate > 0 {
			seconds := strconv.Itoa(int(p.tolerate / time.Second))
			out = append(out, Flag{"default-not-ready-toleration-seconds", seconds}, Flag{"default-unreachable-toleration-seconds", seconds})
		}
		out = append(out, c.APIServer...)
		if c.Encryption != "" {
			out = append(out, Flag{encryptionFlag, c.Encryption}, Flag{encryptionFlag + "-automatic-reload", "true"})
		}
	}
	return out
}

const encryptionFlag = "encryption-provider-config"

// owned says whether the cluster decides about an argument, or leaves what is there.
func (c Cluster) owned(of Component, name string) bool {
	switch {
	case name == "node-monitor-grace-period" && of == ControllerManager,
		(name == "default-not-ready-toleration-seconds" || name == "default-unreachable-toleration-seconds") && of == APIServer:
		return c.WorkerLatency != ""
	case of == APIServer && strings.HasPrefix(name, encryptionFlag):
		return c.Encryption != ""
	case of == APIServer && (name == "audit-log-path" || slices.Contains(inventory.APIServerOptions(), name)):
		return c.APIServer != nil
	}
	return false
}

// settled is a list of arguments as it shall be. Others' arguments stay, in their order.
func (c Cluster) settled(of Component, have []Flag, defaults map[string]string) ([]Flag, []Difference) {
	want := c.args(of)
	for name, value := range defaults {
		if c.owned(of, name) && !slices.ContainsFunc(want, func(f Flag) bool { return f.Name == name }) {
			want = append(want, Flag{name, value})
		}
	}
	values := func(list []Flag, name string) string {
		var all []string
		for _, f := range list {
			if f.Name == name {
				all = append(all, f.Value)
			}
		}
		return strings.Join(all, " ")
	}
	out := slices.DeleteFunc(slices.Clone(have), func(f Flag) bool { return c.owned(of, f.Name) })
	out = append(out, want...)
	var diffs []Difference
	seen := map[string]bool{}
	for _, f := range slices.Concat(have, want) {
		from, to := values(have, f.Name), values(out, f.Name)
		if !seen[f.Name] && from != to {
			diffs = append(diffs, Difference{What: string(of) + " " + f.Name, From: from, To: to})
		}
		seen[f.Name] = true
	}
	return out, diffs
}

// volumes are what the API server needs of its host for its options.
func (c Cluster) volumes() []hostPathMount {
	var out []hostPathMount
	if slices.ContainsFunc(c.args(APIServer), func(f Flag) bool { return strings.HasPrefix(f.Value, OptionDir+"/") }) {
		out = append(out, hostPathMount{Name: "kubeinit", HostPath: OptionDir, MountPath: OptionDir, ReadOnly: true, PathType: "DirectoryOrCreate"})
	}
	if slices.ContainsFunc(c.APIServer, func(f Flag) bool { return f.Name == "audit-log-path" }) {
		dir := path.Dir(inventory.AuditLog)
		out = append(out, hostPathMount{Name: "kubeinit-audit", HostPath: dir, MountPath: dir, PathType: "DirectoryOrCreate"})
	}
	return out
}

// amendOptions brings flags and volumes in kubeadm's record to what is decided.
func (c Cluster) amendOptions(all map[string]any) ([]Difference, error) {
	var diffs []Difference
	for key, of := range map[string]Component{"apiServer": APIServer, "controllerManager": ControllerManager} {
		part, okPart := section(all, key)
		args, okArgs := list(part, "extraArgs")
		volumes, okVolumes := list(part, "extraVolumes")
		if !okPart || !okArgs || !okVolumes {
			return nil, fmt.Errorf("ClusterConfiguration: %s is not what kubeadm writes", key)
		}
		var have []Flag
		for _, a := range args {
			m, ok := a.(map[string]any)
			if !ok {
				return nil, fmt.Errorf("ClusterConfiguration: %s.extraArgs is not what kubeadm writes", key)
			}
			have = append(have, Flag{fmt.Sprint(m["name"]), fmt.Sprint(m["value"])})
		}
		now, d := c.settled(of, have, nil)
		if len(d) == 0 {
			continue
		}
		diffs = append(diffs, d...)
		part["extraArgs"] = anyFlags(now)
		if of == APIServer {
			for _, v := range c.volumes() {
				if !hasNamed(volumes, v.Name) {
					volumes = append(volumes, v)
				}
			}
			part["extraVolumes"] = volumes
		}
	}
	slices.SortFunc(diffs, func(a, b Difference) int { return strings.Compare(a.What, b.What) })
	return diffs, nil
}

func anyFlags(flags []Flag) []any {
	out := make([]any, len(flags))
	for i, f := range flags {
		out[i] = map[string]any{"name": f.Name, "value": f.Value}
	}
	return out
}

func hasNamed(list []any, name string) bool {
	return slices.ContainsFunc(list, func(v any) bool {
		m, ok := v.(map[string]any)
		return ok && m["name"] == name
	})
}

// AmendPod brings the manifest of a component that runs to what is decided, and leaves
// whatever others have changed in it. command is what its program then runs with.
func (c Cluster) AmendPod(of Component, manifest []byte) (text []byte, command []string, diffs []Difference, err error) {
	var pod map[string]any
	if err := yaml.Unmarshal(manifest, &pod); err != nil {
		return nil, nil, nil, fmt.Errorf("manifest of %s: %w", of, err)
	}
	spec, okSpec := section(pod, "spec")
	containers, okAll := list(spec, "containers")
	if !okSpec || !okAll || len(containers) != 1 {
		return nil, nil, nil, fmt.Errorf("manifest of %s: want one container, as kubeadm writes it", of)
	}
	container, _ := containers[0].(map[string]any)
	words, _ := list(container, "command")
	var have []Flag
	for i, w := range words {
		name, value, ok := strings.Cut(strings.TrimPrefix(fmt.Sprint(w), "--"), "=")
		if i == 0 && name != string(of) || i > 0 && !ok {
			return nil, nil, nil, fmt.Errorf("manifest of %s: the command is not as kubeadm writes it: %v", of, w)
		}
		if i > 0 {
			have = append(have, Flag{name, value})
		}
	}
	if len(words) == 0 {
		return nil, nil, nil, fmt.Errorf("manifest of %s: no command", of)
	}
	var defaults map[string]string
	if of == APIServer { // cmd/kubeadm/app/phases/controlplane, getAPIServerCommand
		defaults = map[string]string{"enable-admission-plugins": "NodeRestriction"}
	}
	now, diffs := c.settled(of, have, defaults)
	command = []string{string(of)}
	for _, f := range now {
		command = append(command, "--"+f.Name+"="+f.Value)
	}
	container["command"] = command
	if of == APIServer {
		if err := c.mount(spec, container); err != nil {
			return nil, nil, nil, err
		}
	}
	text, err = yaml.Marshal(pod)
	return text, command, diffs, err
}

// mount gives the pod the volumes that it lacks.
func (c Cluster) mount(spec, container map[string]any) error {
	volumes, okVolumes := list(spec, "volumes")
	mounts, okMounts := list(container, "volumeMounts")
	if !okVolumes || !okMounts {
		return errors.New("manifest of kube-apiserver: volumes are not as kubeadm writes them")
	}
	for _, v := range c.volumes() {
		if !hasNamed(volumes, v.Name) {
			volumes = append(volumes, map[string]any{"name": v.Name, "hostPath": map[string]any{"path": v.HostPath, "type": v.PathType}})
			mount := map[string]any{"name": v.Name, "mountPath": v.MountPath}
			if v.ReadOnly {
				mount["readOnly"] = true
			}
			mounts = append(mounts, mount)
		}
	}
	spec["volumes"], container["volumeMounts"] = volumes, mounts
	return nil
}

// kubeletFields are fields of KubeletConfiguration that the cluster decides about; nil
// values are those that it does not want.
func (c Cluster) kubeletFields() map[string]any {
	out := map[string]any{}
	if c.Kubelet != nil {
		for _, name := range inventory.KubeletOptions() {
			out[name] = c.Kubelet[name]
		}
		if c.Kubelet["evictionHard"] != nil && c.Kubelet["mergeDefaultEvictionSettings"] == nil {
			out["mergeDefaultEvictionSettings"] = true // else signals that are not named are off
		}
	}
	if c.WorkerLatency != "" {
		out["nodeStatusUpdateFrequency"] = nil
		if d := profiles[c.WorkerLatency].report; d > 0 {
			out["nodeStatusUpdateFrequency"] = d.String()
		}
	}
	return out
}

// AmendKubelet brings a KubeletConfiguration to what is decided, that of the cluster or
// of a node. Fields of others stay.
func (c Cluster) AmendKubelet(config []byte) ([]byte, []Difference, error) {
	return amendFields("kubelet", "KubeletConfiguration", config, c.kubeletFields())
}

// AmendProxy does the same with the KubeProxyConfiguration of the cluster.
func (c Cluster) AmendProxy(config []byte) ([]byte, []Difference, error) {
	want := c.kubeProxy()
	track := map[string]any{} // what the inventory does not say stays
	if want.Conntrack.MaxPerCore != nil {
		track["maxPerCore"] = *want.Conntrack.MaxPerCore
	}
	if want.Conntrack.Min != nil {
		track["min"] = *want.Conntrack.Min
	}
	fields := map[string]any{"mode": want.Mode, "conntrack": track}
	if want.NodePortAddresses != nil {
		fields["nodePortAddresses"] = want.NodePortAddresses
	}
	return amendFields("kube-proxy", "KubeProxyConfiguration", config, fields)
}

// amendFields sets fields of a configuration, and removes those that are nil. A mapping
// within is gone through in the same way where the configuration has one, unless all its
// values are texts: such a field is set as a whole.
func amendFields(what, kind string, config []byte, want map[string]any) ([]byte, []Difference, error) {
	var all map[string]any
	if err := yaml.Unmarshal(config, &all); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", kind, err)
	}
	if all["kind"] != kind {
		return nil, nil, fmt.Errorf("want a %s, not a %v", kind, all["kind"])
	}
	diffs := setFields(what, all, want)
	if len(diffs) == 0 {
		return config, nil, nil
	}
	text, err := yaml.Marshal(all)
	return text, diffs, err
}

func setFields(what string, in, want map[string]any) []Difference {
	var diffs []Difference
	for name, value := range want {
		if inner, ok := value.(map[string]any); ok {
			part, ok := section(in, name)
			if !ok {
				part = map[string]any{}
				in[name] = part
			}
			diffs = append(diffs, setFields(what+" "+name, part, inner)...)
			continue
		}
		from, to := shownField(in[name]), shownField(value)
		if from == to {
			continue
		}
		diffs = append(diffs, Difference{What: what + " " + name, From: from, To: to})
		if in[name] = value; value == nil {
			delete(in, name)
		}
	}
	slices.SortFunc(diffs, func(a, b Difference) int { return strings.Compare(a.What, b.What) })
	return diffs
}

// shownField formats a value for display and for comparison. kubeadm writes an unset duration as 0s, and other
// unset fields as null.
func shownField(v any) string {
	if v == nil || v == "0s" || reflect.ValueOf(v).Kind() == reflect.Map && reflect.ValueOf(v).Len() == 0 {
		return ""
	}
	text, err := yaml.Marshal(v)
	if err != nil {
		return fmt.Sprint(v)
	}
	return strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", ", ")
}
