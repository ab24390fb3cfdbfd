package kubeconfig

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"
)

// merge adds the cluster, user and context of issued to old. It returns the new text, and the name of the context, which
// becomes the current context.
//
// Equal names do not prove that two entries are for the same cluster: an operator has the same user name in every cluster,
// and a reinstalled cluster keeps its name. So an existing entry is updated only if it has the same CA.
func merge(old, issued []byte) (text []byte, context string, err error) {
	into, errOld := parse(bytes.NewReader(old))
	from, errIssued := parse(bytes.NewReader(issued))
	if err := cmp.Or(errOld, errIssued); err != nil {
		return nil, "", err
	}
	root, source := into.document.Content[0], from.document.Content[0]
	if hasAlias(root) {
		return nil, "", errors.New("has YAML aliases, which kubeinit cannot merge")
	}
	ca := decodeBase64(from.Clusters[0].Cluster.CA)
	cluster := put(root, source, "cluster", func(e entry) bool { return e.trusts(ca) })
	// A user entry is updated only if the same CA has signed its certificate, for the same subject.
	subject := from.Users[0].subject(ca)
	user := put(root, source, "user", func(e entry) bool { return subject != "" && e.subject(ca) == subject })
	// put may have chosen other names for the cluster and the user, so the context must refer to those names.
	references := field(field(source, "contexts").Content[0], "context")
	field(references, "cluster").SetString(cluster)
	field(references, "user").SetString(user)
	context = put(root, source, "context", func(e entry) bool { return e.Context.Cluster == cluster })
	field(root, "current-context").SetString(context)

	root.Style = 0 // a JSON file becomes YAML, as it does when kubectl writes it
	var out bytes.Buffer
	e := yaml.NewEncoder(&out)
	e.SetIndent(2)
	err = errors.Join(e.Encode(&into.document), e.Close())
	return out.Bytes(), context, err
}

// put copies the only entry of a kind ("cluster", "user" or "context") from source to root, and returns the name that the
// entry has there. put tries NAME, NAME-1, NAME-2 and so on. Under a free name, put appends the entry. If the name is
// taken and mayUpdate accepts the existing entry, put updates that entry, which keeps its other fields.
func put(root, source *yaml.Node, kind string, mayUpdate func(entry) bool) string {
	list, item := field(root, kind+"s"), field(source, kind+"s").Content[0]
	list.Kind, list.Tag, list.Style = yaml.SequenceNode, "", 0 // kubectl writes an empty list as null
	base := field(item, "name").Value
	for name, n := base, 1; ; name, n = fmt.Sprintf("%s-%d", base, n), n+1 {
		i, existing := findEntry(list, name)
		if i < 0 {
			field(item, "name").SetString(name)
			list.Content = append(list.Content, item)
			return name
		}
		if mayUpdate(existing) {
			// The content of a YAML mapping alternates between keys and values.
			for pair := range slices.Chunk(field(item, kind).Content, 2) {
				key, value := pair[0].Value, pair[1]
				*field(field(list.Content[i], kind), key) = *value
			}
			return name
		}
	}
}

// findEntry returns the index and the content of the first entry with a name. The index is -1 if the list lacks the name.
func findEntry(list *yaml.Node, name string) (int, entry) {
	for i, item := range list.Content {
		var e entry
		if item.Decode(&e) == nil && e.Name == name {
			return i, e
		}
	}
	return -1, entry{}
}

// field returns the value of a key in a mapping, and adds the key if it is missing.
func field(mapping *yaml.Node, key string) *yaml.Node {
	for pair := range slices.Chunk(mapping.Content, 2) {
		if pair[0].Value == key {
			return pair[1]
		}
	}
	value := &yaml.Node{Kind: yaml.MappingNode}
	mapping.Content = append(mapping.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key}, value)
	return value
}

// hasAlias reports whether a document has a YAML alias, through which a change to one entry could change another entry.
func hasAlias(n *yaml.Node) bool {
	return n.Kind == yaml.AliasNode || n.Tag == "!!merge" || slices.ContainsFunc(n.Content, hasAlias)
}
