package kubeadm

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Difference describes a setting of a running cluster that must change. What names the setting, From is its current
// value, and To is its wanted value.
type Difference struct{ What, From, To string }

// EtcdFlags are the flags of etcd's timers and quota, with their values.
func (c Cluster) EtcdFlags() map[string]string {
	flags := map[string]string{}
	for _, a := range c.etcdArgs() {
		flags[a.Name] = a.Value
	}
	return flags
}

// Amend updates record, the ClusterConfiguration that kubeadm keeps in its ConfigMap. kubeadm configures control planes
// that join later from that record. Amend adds the missing names for certificates, and sets the flags of etcd, the API
// server and the controller manager. It returns the new record and the changes.
//
// Amend edits generic maps instead of this package's types, so that names and settings that kubeinit does not manage stay.
func (c Cluster) Amend(record []byte) ([]byte, []Difference, error) {
	var all map[string]any
	if err := yaml.Unmarshal(record, &all); err != nil {
		return nil, nil, fmt.Errorf("ClusterConfiguration: %w", err)
	}
	if all["kind"] != "ClusterConfiguration" || all["apiVersion"] != v1beta4 {
		return nil, nil, fmt.Errorf("ClusterConfiguration: want one of %s", v1beta4)
	}
	api, okAPI := ensureMapping(all, "apiServer")
	etcd, okEtcd := ensureMapping(all, "etcd")
	local, okLocal := ensureMapping(etcd, "local")
	names, okNames := listAt(api, "certSANs")
	args, okArgs := listAt(local, "extraArgs")
	if !okAPI || !okEtcd || !okLocal || !okNames || !okArgs {
		return nil, nil, errors.New("ClusterConfiguration: apiServer.certSANs or etcd.local.extraArgs are not what kubeadm writes")
	}
	var diffs []Difference
	var missing []string
	for _, n := range distinct(c.CertSANs) {
		if !slices.Contains(names, any(n)) {
			names = append(names, n)
			missing = append(missing, n)
		}
	}
	if len(missing) > 0 {
		api["certSANs"] = names
		diffs = append(diffs, Difference{What: "names in certificates", To: "+" + strings.Join(missing, " +")})
	}
	args, etcdDiffs := c.amendEtcdArgs(args)
	local["extraArgs"] = args
	diffs = append(diffs, etcdDiffs...)
	optionDiffs, err := c.amendOptions(all)
	if err != nil {
		return nil, nil, err
	}
	diffs = append(diffs, optionDiffs...)
	text, err := yaml.Marshal(all)
	return text, diffs, err
}

// amendEtcdArgs sets etcd's timers and quota in args, which is etcd's decoded extraArgs. It returns the updated list and
// the changes. It never removes a flag.
func (c Cluster) amendEtcdArgs(args []any) ([]any, []Difference) {
	var diffs []Difference
	for _, want := range c.etcdArgs() {
		at := slices.IndexFunc(args, func(a any) bool {
			m, ok := a.(map[string]any)
			return ok && m["name"] == want.Name
		})
		d := Difference{What: "etcd " + want.Name, To: want.Value}
		if at < 0 {
			args = append(args, map[string]any{"name": want.Name, "value": want.Value})
		} else {
			m := args[at].(map[string]any)
			d.From = fmt.Sprint(m["value"])
			if d.From == want.Value {
				continue
			}
			m["value"] = want.Value
		}
		diffs = append(diffs, d)
	}
	return args, diffs
}

// ensureMapping returns the mapping at in[key], and creates it if it is missing. The bool is false if in is nil or the
// value has another type.
func ensureMapping(in map[string]any, key string) (map[string]any, bool) {
	if in == nil {
		return nil, false
	}
	if in[key] == nil {
		in[key] = map[string]any{}
	}
	m, ok := in[key].(map[string]any)
	return m, ok
}

// listAt returns the list at in[key]; a missing list is empty. The bool is false if in is nil or the value has another type.
func listAt(in map[string]any, key string) ([]any, bool) {
	if in == nil {
		return nil, false
	}
	if in[key] == nil {
		return nil, true
	}
	l, ok := in[key].([]any)
	return l, ok
}
