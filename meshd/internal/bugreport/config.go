package bugreport

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

// minSecret is the minimum length of a refused value that is redacted in all files. A shorter value would also match
// unrelated words.
const minSecret = 6

// AddConfig adds a configuration file without its comments. A valid configuration has no secrets, only the names of key
// files. But a value that the parser refuses may be a secret in the wrong place. Such a value is redacted in this file,
// and in the errors that quote the value.
func (r *Report) AddConfig(name string) {
	const entry = "meshd.yaml"
	f, err := os.Open(name)
	if err != nil {
		r.AddText(entry, "", err)
		return
	}
	defer f.Close()
	text, err := ReadText(f)
	var root yaml.Node
	if err != nil || len(text) > conf.MaxSize || yaml.Unmarshal([]byte(text), &root) != nil {
		r.AddText(entry, "", errors.Join(err, errors.New("it is not a configuration in YAML, so its secrets cannot be told from the rest")))
		return
	}
	if root.IsZero() { // the file has no YAML document
		r.AddText(entry, "", nil)
		return
	}
	_, err = conf.Load(name)
	faults, _ := errors.AsType[conf.Faults](err) // the lines that the parser refuses
	const belowRefusedKey = false
	r.clean(&root, faults, belowRefusedKey)
	numberHosts(&root)
	b, err := yaml.Marshal(&root)
	r.AddText(entry, string(b), err)
}

// numberHosts replaces the host names in dns.hosts by "published-1", "published-2" and so on. These names are keys of a
// YAML mapping, so the search for the names to anonymise (findNames) could not tell them from other keys.
func numberHosts(n *yaml.Node) {
	for i, child := range n.Content {
		isMappingValue := n.Kind == yaml.MappingNode && i%2 == 1 // keys and values alternate in Content
		if isMappingValue && n.Content[i-1].Value == "hosts" && child.Kind == yaml.MappingNode {
			for k := 0; k < len(child.Content); k += 2 {
				child.Content[k].SetString(fmt.Sprint("published-", k/2+1))
			}
		}
		numberHosts(child)
	}
}

// clean removes the comments from a node and its descendants, and redacts each value that is on a line with a fault or
// below a key on such a line. refused says that n is below such a key. clean adds the redacted values to r.secrets.
func (r *Report) clean(n *yaml.Node, faults conf.Faults, refused bool) {
	isRefused := func(n *yaml.Node) bool {
		return slices.ContainsFunc(faults, func(f conf.Fault) bool { return f.Line == n.Line })
	}
	n.HeadComment, n.LineComment, n.FootComment = "", "", ""
	if n.Kind == yaml.ScalarNode && (refused || isRefused(n)) {
		for line := range strings.Lines(n.Value) {
			if line = strings.TrimSpace(line); len(line) >= minSecret {
				r.secrets = append(r.secrets, line)
			}
		}
		n.SetString(redacted)
	}
	for i, child := range n.Content {
		switch {
		case n.Kind != yaml.MappingNode:
			r.clean(child, faults, refused)
		case i%2 == 0: // the key of a mapping is never redacted
			r.clean(child, nil, false)
		default: // the value of a mapping, whose key is the previous child
			r.clean(child, faults, refused || isRefused(n.Content[i-1]))
		}
	}
}
