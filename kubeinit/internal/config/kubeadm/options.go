package kubeadm

// The operator can set options for the API server and the kubelets in the inventory, and a latency profile (Latency)
// adds timers. kubeinit manages such a setting only if the corresponding field of Cluster is set:
//   - If the field is not set, a running cluster keeps the values that it has.
//   - If the field is set, kubeinit sets the options that the field has, and removes the other options that the field
//     could have. For example, an empty but non-nil Cluster.APIServer removes every flag that the inventory can set.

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

// The components whose flags kubeinit derives from a Cluster.
const (
	APIServer         Component = "kube-apiserver"
	ControllerManager Component = "kube-controller-manager"
)

// OptionDir is the directory, on each control plane, of the files that the API server's flags refer to.
const OptionDir = "/etc/kubernetes/kubeinit"

// Flag is an argument of a program. A name may come more than once.
type Flag struct{ Name, Value string }

// Flags converts the inventory's API server options to flags, sorted by name. For each option that names a file, files
// has the path of that file on the control planes. The result is nil only if o is nil.
// An audit policy implies further flags: the path of the audit log, and default limits for its rotation.
func Flags(o inventory.Options, files map[string]string) []Flag {
	if o == nil {
		return nil
	}
	out := []Flag{}
	for _, name := range inventory.APIServerOptions() {
		switch v := o[name].(type) {
		case nil: // the option is not set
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
			if o[name] == nil { // without these limits, the audit log grows until the disk is full
				out = append(out, Flag{name, value})
			}
		}
	}
	slices.SortStableFunc(out, func(a, b Flag) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// componentFlags returns the flags of a component that depend on c. It omits the flags that are the same in every cluster.
func (c Cluster) componentFlags(comp Component) []Flag {
	p := profiles[c.WorkerLatency]
	var out []Flag
	switch {
	case comp == ControllerManager && p.grace > 0:
		out = append(out, Flag{"node-monitor-grace-period", p.grace.String()})
	case comp == APIServer:
		if p.tolerate > 0 {
			seconds := strconv.Itoa(int(p.tolerate / time.Second))
			out = append(out, Flag{"default-not-ready-toleration-seconds", seconds}, Flag{"default-unreachable-toleration-seconds", seconds})
		}
		out = append(out, c.APIServer...)
		if c.LimitAnonymous && !configuresAuthentication(c.APIServer) {
			out = append(out, anonymousFlag)
		}
		if c.Encryption != "" {
			out = append(out, Flag{encryptionFlag, c.Encryption}, Flag{encryptionFlag + "-automatic-reload", "true"})
		}
	}
	return out
}

const encryptionFlag = "encryption-provider-config"

// managesFlag reports whether kubeinit manages a flag of a component. kubeinit manages a flag only if the corresponding
// field of c is set. Any other flag keeps the value that it has in the running cluster.
func (c Cluster) managesFlag(comp Component, name string) bool {
	switch comp {
	case ControllerManager:
		return name == "node-monitor-grace-period" && c.WorkerLatency != ""
	case APIServer:
		switch {
		case name == "default-not-ready-toleration-seconds", name == "default-unreachable-toleration-seconds":
			return c.WorkerLatency != ""
		case strings.HasPrefix(name, encryptionFlag):
			return c.Encryption != ""
		case name == "audit-log-path", slices.Contains(inventory.APIServerOptions(), name):
			return c.APIServer != nil
		}
	}
	return false
}

// amendFlags returns the flags that a component should have, and how they differ from its current flags in have.
// It keeps the flags that kubeinit does not manage, in their current order, and appends the managed flags that c sets.
// A managed flag that c does not set gets its value from defaults, or is removed if defaults has no value for it.
func (c Cluster) amendFlags(comp Component, have []Flag, defaults map[string]string) ([]Flag, []Difference) {
	want := c.componentFlags(comp)
	for name, value := range defaults {
		if c.managesFlag(comp, name) && !hasFlag(want, name) {
			want = append(want, Flag{name, value})
		}
	}
	amended := slices.DeleteFunc(slices.Clone(have), func(f Flag) bool {
		return c.managesFlag(comp, f.Name) || (c.LimitAnonymous && f == anonymousFlag)
	})
	if configuresAuthentication(amended) { // by hand, in the running cluster
		want = slices.DeleteFunc(want, func(f Flag) bool { return f == anonymousFlag })
	}
	amended = append(amended, want...)
	// Report one difference for each name, although a name may occur several times.
	var diffs []Difference
	seen := map[string]bool{}
	for _, f := range slices.Concat(have, want) {
		from, to := flagValues(have, f.Name), flagValues(amended, f.Name)
		if !seen[f.Name] && from != to {
			diffs = append(diffs, Difference{What: string(comp) + " " + f.Name, From: from, To: to})
		}
		seen[f.Name] = true
	}
	return amended, diffs
}

func hasFlag(flags []Flag, name string) bool {
	return slices.ContainsFunc(flags, func(f Flag) bool { return f.Name == name })
}

// flagValues returns all values of the named flag, separated by spaces.
func flagValues(flags []Flag, name string) string {
	var values []string
	for _, f := range flags {
		if f.Name == name {
			values = append(values, f.Value)
		}
	}
	return strings.Join(values, " ")
}

// volumes returns the host directories that the API server must mount for its flags.
func (c Cluster) volumes() []hostPathMount {
	var out []hostPathMount
	if slices.ContainsFunc(c.componentFlags(APIServer), func(f Flag) bool { return strings.HasPrefix(f.Value, OptionDir+"/") }) {
		out = append(out, hostPathMount{Name: "kubeinit", HostPath: OptionDir, MountPath: OptionDir, ReadOnly: true, PathType: "DirectoryOrCreate"})
	}
	if hasFlag(c.APIServer, "audit-log-path") {
		dir := path.Dir(inventory.AuditLog)
		out = append(out, hostPathMount{Name: "kubeinit-audit", HostPath: dir, MountPath: dir, PathType: "DirectoryOrCreate"})
	}
	return out
}

// amendOptions updates, in a decoded ClusterConfiguration, the flags of the API server and the controller manager,
// and the volumes of the API server.
func (c Cluster) amendOptions(config map[string]any) ([]Difference, error) {
	var diffs []Difference
	for key, comp := range map[string]Component{"apiServer": APIServer, "controllerManager": ControllerManager} {
		part, okPart := ensureMapping(config, key)
		args, okArgs := listAt(part, "extraArgs")
		volumes, okVolumes := listAt(part, "extraVolumes")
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
		amended, changes := c.amendFlags(comp, have, nil) // no defaults, because kubeadm adds its own to extraArgs
		if len(changes) == 0 {
			continue
		}
		diffs = append(diffs, changes...)
		part["extraArgs"] = toExtraArgs(amended)
		if comp == APIServer {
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

// toExtraArgs converts flags to the decoded YAML form of kubeadm's extraArgs.
func toExtraArgs(flags []Flag) []any {
	out := make([]any, len(flags))
	for i, f := range flags {
		out[i] = map[string]any{"name": f.Name, "value": f.Value}
	}
	return out
}

// hasNamed reports whether a decoded YAML list has a mapping whose field "name" is name.
func hasNamed(list []any, name string) bool {
	return slices.ContainsFunc(list, func(v any) bool {
		m, ok := v.(map[string]any)
		return ok && m["name"] == name
	})
}

// AmendPod updates the static pod manifest of a running component to match c, and keeps all settings that kubeinit
// does not manage. It returns the new manifest, the command line in that manifest, and the flags that have changed.
func (c Cluster) AmendPod(comp Component, manifest []byte) (text []byte, command []string, diffs []Difference, err error) {
	var pod map[string]any
	if err := yaml.Unmarshal(manifest, &pod); err != nil {
		return nil, nil, nil, fmt.Errorf("manifest of %s: %w", comp, err)
	}
	spec, okSpec := ensureMapping(pod, "spec")
	containers, okContainers := listAt(spec, "containers")
	if !okSpec || !okContainers || len(containers) != 1 {
		return nil, nil, nil, fmt.Errorf("manifest of %s: want one container, as kubeadm writes it", comp)
	}
	// A value of the wrong type leaves words empty, which parseCommand refuses.
	container, _ := containers[0].(map[string]any)
	words, _ := listAt(container, "command")
	have, err := parseCommand(comp, words)
	if err != nil {
		return nil, nil, nil, err
	}
	var defaults map[string]string
	if comp == APIServer { // kubeadm's default (cmd/kubeadm/app/phases/controlplane, getAPIServerCommand)
		defaults = map[string]string{"enable-admission-plugins": "NodeRestriction"}
	}
	amended, diffs := c.amendFlags(comp, have, defaults)
	command = []string{string(comp)}
	for _, f := range amended {
		command = append(command, "--"+f.Name+"="+f.Value)
	}
	container["command"] = command
	if comp == APIServer {
		if err := c.addVolumes(spec, container); err != nil {
			return nil, nil, nil, err
		}
	}
	text, err = yaml.Marshal(pod)
	return text, command, diffs, err
}

// parseCommand returns the flags in a container's command. The command must be as kubeadm writes it: the component's
// name, and then words of the form --name=value.
func parseCommand(comp Component, words []any) ([]Flag, error) {
	if len(words) == 0 {
		return nil, fmt.Errorf("manifest of %s: no command", comp)
	}
	var flags []Flag
	for i, word := range words {
		name, value, hasValue := strings.Cut(strings.TrimPrefix(fmt.Sprint(word), "--"), "=")
		switch {
		case i == 0 && name == string(comp): // the program
		case i > 0 && hasValue:
			flags = append(flags, Flag{name, value})
		default:
			return nil, fmt.Errorf("manifest of %s: the command is not as kubeadm writes it: %v", comp, word)
		}
	}
	return flags, nil
}

// addVolumes adds the missing volumes to the spec of the API server's pod, and mounts them in its container.
func (c Cluster) addVolumes(spec, container map[string]any) error {
	volumes, okVolumes := listAt(spec, "volumes")
	mounts, okMounts := listAt(container, "volumeMounts")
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

// kubeletFields returns the fields of KubeletConfiguration that kubeinit manages. A nil value means that the field
// must be absent. kubeinit manages all of the inventory's kubelet options if c.Kubelet is set, and the interval of
// status reports if c.WorkerLatency is set. Other fields are not in the result, so a running kubelet keeps them.
func (c Cluster) kubeletFields() map[string]any {
	// The host may have swap. Pods do not use it, because the kubelet's default is the swap behaviour NoSwap.
	out := map[string]any{"failSwapOn": false}
	if c.Kubelet != nil {
		for _, name := range inventory.KubeletOptions() {
			out[name] = c.Kubelet[name]
		}
		if c.Kubelet["evictionHard"] != nil && c.Kubelet["mergeDefaultEvictionSettings"] == nil {
			out["mergeDefaultEvictionSettings"] = true // otherwise the kubelet ignores the signals that evictionHard omits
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

// AmendKubelet updates the KubeletConfiguration of the cluster or of a node to match c. It keeps the fields that
// kubeinit does not manage.
func (c Cluster) AmendKubelet(config []byte) ([]byte, []Difference, error) {
	return amendFields("kubelet", "KubeletConfiguration", config, c.kubeletFields())
}

// AmendProxy updates the cluster's KubeProxyConfiguration to match c. It keeps the fields that kubeinit does not manage.
func (c Cluster) AmendProxy(config []byte) ([]byte, []Difference, error) {
	want := c.kubeProxy()
	limits := map[string]any{} // a limit that the inventory does not set keeps its value
	if want.Conntrack.MaxPerCore != nil {
		limits["maxPerCore"] = *want.Conntrack.MaxPerCore
	}
	if want.Conntrack.Min != nil {
		limits["min"] = *want.Conntrack.Min
	}
	fields := map[string]any{"mode": want.Mode, "conntrack": limits}
	if want.NodePortAddresses != nil {
		fields["nodePortAddresses"] = want.NodePortAddresses
	}
	return amendFields("kube-proxy", "KubeProxyConfiguration", config, fields)
}

// amendFields applies setFields to a YAML document of the given kind. If nothing differs, it returns config unchanged.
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

// setFields changes the decoded YAML mapping in, so that it has the fields of want:
//   - A nil value removes the field.
//   - A map[string]any is merged recursively, so the field keeps its other keys.
//   - Any other value, including a map[string]string, replaces the field as a whole.
//
// what is the prefix of each Difference.What.
func setFields(what string, in, want map[string]any) []Difference {
	var diffs []Difference
	for name, value := range want {
		if inner, ok := value.(map[string]any); ok {
			part, ok := ensureMapping(in, name)
			if !ok { // the field has another type, so replace it
				part = map[string]any{}
				in[name] = part
			}
			diffs = append(diffs, setFields(what+" "+name, part, inner)...)
			continue
		}
		from, to := formatField(in[name]), formatField(value)
		if from == to {
			continue
		}
		diffs = append(diffs, Difference{What: what + " " + name, From: from, To: to})
		if value == nil {
			delete(in, name)
		} else {
			in[name] = value
		}
	}
	slices.SortFunc(diffs, func(a, b Difference) int { return strings.Compare(a.What, b.What) })
	return diffs
}

// formatField formats a value for display and for comparison, and returns "" for an unset field. kubeadm writes an
// unset duration as 0s, and other unset fields as null.
func formatField(v any) string {
	isEmptyMap := reflect.ValueOf(v).Kind() == reflect.Map && reflect.ValueOf(v).Len() == 0
	if v == nil || v == "0s" || isEmptyMap {
		return ""
	}
	text, err := yaml.Marshal(v)
	if err != nil {
		return fmt.Sprint(v)
	}
	return strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", ", ")
}
