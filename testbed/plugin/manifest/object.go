package manifest

import (
	"fmt"
	"strconv"
)

// Object is a Kubernetes object, or a mapping in one, as JSON values.
type Object map[string]any

// at returns the mapping below a path of keys, and nil if there is none.
func (o Object) at(path ...string) Object {
	for _, key := range path {
		o, _ = o[key].(Object)
	}
	return o
}

// ensure returns the mapping below a path of keys, and adds the mappings that are missing. If a key has a value of another
// type, ensure leaves that value for the API server to refuse, and returns an empty mapping that is no part of o.
func (o Object) ensure(path ...string) Object {
	for _, key := range path {
		o.setDefault(key, Object{})
		if o = o.at(key); o == nil {
			return Object{}
		}
	}
	return o
}

func (o Object) setDefault(key string, value any) {
	if o[key] == nil {
		o[key] = value
	}
}

// text returns the string at a key, or "" if the value is missing or has another type.
func (o Object) text(key string) string {
	s, _ := o[key].(string)
	return s
}

// list returns the mappings in a list.
func (o Object) list(key string) (out []Object) {
	items, _ := o[key].([]any)
	for _, item := range items {
		if m, ok := item.(Object); ok {
			out = append(out, m)
		}
	}
	return out
}

// add appends to a list. It leaves a value of another type for the API server to refuse.
func (o Object) add(key string, items ...any) {
	if list, ok := o[key].([]any); ok || o[key] == nil {
		o[key] = append(list, items...)
	}
}

// count returns the number of pods at a key of a workload's spec, such as replicas. It returns missing if the key is absent.
func (o Object) count(key string, missing int) (int, error) {
	if o[key] == nil {
		return missing, nil
	}
	n, err := strconv.ParseUint(fmt.Sprint(o[key]), 10, 16)
	if _, quoted := o[key].(string); quoted || err != nil {
		return 0, fmt.Errorf("spec.%s: %.40q; want a number of pods, without quotes", key, fmt.Sprint(o[key]))
	}
	return int(n), nil
}

// String is "Kind/name".
func (o Object) String() string { return o.text("kind") + "/" + o.at("metadata").text("name") }
