package manifest

import (
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/pattern"
)

var (
	// reference matches $(params.NAME) and $(planet.NAME), which is the syntax of Tekton. Unlike ${name}, this syntax is
	// valid in YAML's flow style, and does not occur in shell scripts.
	reference = regexp.MustCompile(`\$\((?:params|planet)\.[^()\s]*\)`)
	// isNumber matches only the numbers that keep their spelling when they are parsed and printed again.
	// Values such as 010, 1.10 and 1e3 would change, and so stay strings.
	isNumber = pattern.Matcher(`^(0|-?[1-9][0-9]{0,14}|-?(0|[1-9][0-9]{0,6})\.[0-9]{0,6}[1-9])$`)
)

// expander turns YAML into JSON values, and replaces the references in each scalar. With the parameter count set to 4,
// "replicas: $(params.count)" gives the number 4, and "name: n$(params.count)" gives the string "n4".
// The expander works on the parsed document, and never parses a parameter's value. A value thus cannot add or remove a key.
type expander struct {
	file   string            // of the current document, for errors
	values map[string]string // the replacement of each reference, such as "$(params.count)"
	used   map[string]bool   // the references that have been replaced
	budget int               // how many more bytes the expander may produce; aliases and references make a document grow
}

// Limits of the expanded documents.
const (
	maxExpanded = 4 * MaxSize // bytes of all documents of a run
	maxDepth    = 100
	nodeCost    = 16 // bytes that each node takes from the budget, beside its text
)

func (x *expander) errorf(n *yaml.Node, format string, args ...any) error {
	return fmt.Errorf("%s:%d: %w", x.file, n.Line, fmt.Errorf(format, args...))
}

// value converts a node at a depth of nesting into a JSON value. It follows aliases, and charges each node to the budget.
func (x *expander) value(n *yaml.Node, depth int) (any, error) {
	x.budget -= nodeCost + len(n.Value)
	if x.budget < 0 || depth > maxDepth {
		return nil, x.errorf(n, "the objects are too large or too deeply nested; want at most %d MiB and %d levels", maxExpanded>>20, maxDepth)
	}
	switch n.Kind {
	case yaml.AliasNode:
		return x.value(n.Alias, depth+1)
	case yaml.MappingNode:
		return x.mapping(n, depth)
	case yaml.SequenceNode:
		list := make([]any, len(n.Content))
		for i, item := range n.Content {
			var err error
			if list[i], err = x.value(item, depth+1); err != nil {
				return nil, err
			}
		}
		return list, nil
	}
	switch n.ShortTag() {
	case "!!null", "!!bool", "!!int", "!!float":
		var v any
		err := n.Decode(&v)
		f, _ := v.(float64) // 0 for the other types
		if err != nil || math.IsInf(f, 0) || math.IsNaN(f) {
			return nil, x.errorf(n, "%s is not a value of JSON; put it in quotes", yamldoc.Quote(n.Value))
		}
		return v, nil
	}
	return x.text(n)
}

// mapping converts a mapping node into an Object. It resolves YAML's merge key "<<": the mapping's own keys take precedence.
func (x *expander) mapping(n *yaml.Node, depth int) (Object, error) {
	out, seen := Object{}, map[string]bool{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		key := n.Content[i]
		if key.Kind != yaml.ScalarNode || reference.MatchString(key.Value) || seen[key.Value] {
			return nil, x.errorf(key, "key %s; want plain text without parameters, and each key once", yamldoc.Describe(key))
		}
		seen[key.Value] = true
		x.budget -= len(key.Value)
		v, err := x.value(n.Content[i+1], depth+1)
		if err != nil {
			return nil, err
		}
		if key.ShortTag() != "!!merge" {
			out[key.Value] = v
			continue
		}
		merged, ok := v.(Object)
		if !ok {
			return nil, x.errorf(key, "<< merges something else than one mapping")
		}
		for k, v := range merged {
			out.setDefault(k, v)
		}
	}
	return out, nil
}

// text returns a scalar with its references replaced. The result is a string, with one exception: if the scalar is a
// single reference without quotes, and the replacement is a number, the result is a json.Number.
func (x *expander) text(n *yaml.Node) (_ any, err error) {
	text := reference.ReplaceAllStringFunc(n.Value, func(name string) string {
		value, ok := x.values[name]
		if !ok {
			err = x.errorf(n, "unknown reference %s; want $(params.NAME) with a name in spec.parameters, $(planet.image), $(planet.host), "+
				"$(planet.namespace), $(planet.run) or, since %s, $(planet.project)", yamldoc.Short(name), v1alpha4)
		}
		if x.budget -= len(value); x.budget < 0 {
			return "" // the check below reports the error
		}
		x.used[name] = true
		return value
	})
	if x.budget < 0 {
		return x.value(n, 0) // fails at once, with the error for an exhausted budget
	}
	_, isSingleReference := x.values[n.Value]
	isUnquoted := n.Style == 0
	if isSingleReference && isUnquoted && isNumber(text) {
		return json.Number(text), err
	}
	return strings.ToValidUTF8(text, "\uFFFD"), err
}

// replaced returns a copy of a node whose values have their references replaced.
// Unlike value, replaced returns YAML, so that a yamldoc.Reader can read the result and name the line of a fault.
func (x *expander) replaced(n *yaml.Node) (*yaml.Node, error) {
	out := *n
	if n.Kind == yaml.ScalarNode && reference.MatchString(n.Value) {
		value, err := x.text(n)
		out.Value = fmt.Sprint(value)
		out.Tag = "" // the type follows from the new value
		return &out, err
	}
	out.Content = make([]*yaml.Node, len(n.Content))
	for i, item := range n.Content {
		var err error
		if out.Content[i], err = x.replaced(item); err != nil {
			return nil, err
		}
	}
	return &out, nil
}
