package kubeadm

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Difference is a setting that a cluster's record has otherwise than is decided.
type Difference struct{ What, From, To string }

// EtcdFlags are the flags of etcd's timers and quota, with their values.
func (c Cluster) EtcdFlags() map[string]string {
	flags := map[string]string{}
	for _, a := range c.etcdArgs() {
		flags[a.Name] = a.Value
	}
	return flags
}

// Amend brings the ClusterConfiguration that kubeadm keeps in its ConfigMap, and from
// which it makes what control planes that join later run, to what is decided: names in
// certificates, the timers of etcd and flags. Names and settings of others stay.
func (c Cluster) Amend(record []byte) ([]byte, []Difference, error) {
	var all map[string]any
	if err := yaml.Unmarshal(record, &all); err != nil {
		return nil, nil, fmt.Errorf("ClusterConfiguration: %w", err)
	}
	if all["kind"] != "ClusterConfiguration" || all["apiVersion"] != v1beta4 {
		return nil, nil, fmt.Errorf("ClusterConfiguration: want one of %s", v1beta4)
	}
	api, okAPI := section(all, "apiServer")
	etcd, okEtcd := section(all, "etcd")
	local, okLocal := section(etcd, "local")
	names, okNames := list(api, "certSANs")
	args, okArgs := list(local, "extraArgs")
	if !okAPI || !okEtcd || !okLocal || !okNames || !okArgs {
		return nil, nil, errors.New("ClusterConfiguration: apiServer.certSANs or etcd.local.extraArgs are not what kubeadm writes")
	}
	var diffs []Difference
	var missing []string
	for _, n := range distinct(c.CertSANs) {
		if !slices.Contains(names, any(n)) {
			names, missing = append(names, n), append(missing, n)
		}
	}
	if len(missing) > 0 {
		api["certSANs"] = names
		diffs = append(diffs, Difference{What: "names in certificates", To: "+" + strings.Join(missing, " +")})
	}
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
			if d.From = fmt.Sprint(m["value"]); d.From == want.Value {
				continue
			}
			m["value"] = want.Value
		}
		diffs = append(diffs, d)
	}
	local["extraArgs"] = args
	more, err := c.amendOptions(all)
	if err != nil {
		return nil, nil, err
	}
	diffs = append(diffs, more...)
	text, err := yaml.Marshal(all)
	return text, diffs, err
}

// section is a mapping in another, made if it is missing.
func section(in map[string]any, key string) (map[string]any, bool) {
	if in == nil {
		return nil, false
	}
	if in[key] == nil {
		in[key] = map[string]any{}
	}
	m, ok := in[key].(map[string]any)
	return m, ok
}

func list(in map[string]any, key string) ([]any, bool) {
	if in == nil || in[key] == nil {
		return nil, in != nil
	}
	l, ok := in[key].([]any)
	return l, ok
}
