package yamldoc

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Reader reads the nodes of a document and collects what is wrong with them.
//
// Its methods share two parameters. field is the path of a value, such as hosts[3].nodeIP. want describes a valid value,
// and becomes the advice in a Fault.
type Reader struct {
	Report
	// Paths are the files that Path has read so far.
	Paths []string
	// Meant maps keys that users know from other programs to the keys of this format. The fault for such a key suggests
	// the right key. The map's keys are in lower case, without "-" and "_".
	Meant map[string]string

	recording *valueSyntax // what Schema has recorded about the current value; nil outside Schema
}

// Read reads the value of a field.
type Read = func(n *yaml.Node, field string)

// Key is a key of a mapping, with the function that reads its value.
type Key struct {
	name          string
	wantIfMissing string // what the user should write if the key is missing; empty for an optional key
	read          Read
}

// Optional is a key that may be missing.
func Optional(name string, read Read) Key { return Key{name, "", read} }

// Required is a key whose absence is a fault. want tells the user what to write.
func Required(name, want string, read Read) Key { return Key{name, want, read} }

// Document parses text, and returns its top-level mapping. For an empty file, it returns nil without a fault. For invalid
// YAML or another kind of node, it notes a fault and returns nil. want describes the content of a valid file.
func (r *Reader) Document(text []byte, want string) *yaml.Node {
	root, fault := Root(text)
	switch {
	case fault != nil:
		r.note(fault.Line, "", fault.Problem, fault.Want)
		return nil
	case root != nil && root.Kind != yaml.MappingNode:
		r.note(root.Line, "", "the file is "+Describe(root), want)
		return nil
	}
	return root
}

// Mapping reads the mapping n: for each key in the file, it calls the Read function of the Key with that name.
// Unknown and repeated keys are faults, and so is a missing Required key. want says what n should be.
func (r *Reader) Mapping(n *yaml.Node, field, want string, keys ...Key) {
	if n.Kind != yaml.MappingNode {
		r.Fault(field, Describe(n), want)
		return
	}
	if r.recording != nil { // Schema is running, and n is only a sample
		r.recordMapping(keys)
		r.Distrust(field) // marks the field as wrong, so that the caller does not check values that were never read
		return
	}
	names := make([]string, len(keys))
	for i, k := range keys {
		names[i] = k.name
	}
	seen := map[string]int{}                   // the line of each key that has been read
	for i := 0; i+1 < len(n.Content); i += 2 { // Content has keys and values in turn
		k, value := n.Content[i], n.Content[i+1]
		path := Join(field, Short(k.Value))
		index := slices.Index(names, k.Value)
		firstLine, twice := seen[k.Value]
		switch {
		case k.Kind != yaml.ScalarNode:
			r.note(k.Line, field, "a key that is "+Describe(k), "one of "+strings.Join(names, ", "))
			continue
		case twice:
			r.note(k.Line, path, fmt.Sprintf("is already in line %d", firstLine), "each key once")
			continue
		case index < 0:
			r.note(k.Line, path, "unknown key", r.suggest(k.Value, names, "one of "+strings.Join(names, ", ")))
		default:
			r.Place(path, k.Line)
			keys[index].read(value, path)
		}
		seen[k.Value] = k.Line
	}
	for _, k := range keys {
		if seen[k.name] == 0 && k.wantIfMissing != "" {
			r.Missing(field, k.name, k.wantIfMissing)
		}
	}
}

// suggest returns the word that was probably meant, or want.
func (r *Reader) suggest(word string, among []string, want string) string {
	if near := Nearest(word, among, r.Meant); near != "" {
		return near
	}
	return want
}

// List calls read for each item of the list n. It is a fault if n is no list, or if the number of items exceeds most.
func (r *Reader) List(n *yaml.Node, field, want string, most int, read Read) {
	if n.Kind != yaml.SequenceNode {
		r.Fault(field, Describe(n), want)
		return
	}
	if r.recording != nil {
		r.recordList(want, most, read)
		return
	}
	if len(n.Content) > most {
		r.Fault(field, fmt.Sprintf("%d entries", len(n.Content)), fmt.Sprintf("at most %d", most))
		return
	}
	for i, item := range n.Content {
		path := fmt.Sprintf("%s[%d]", field, i)
		r.Place(path, item.Line)
		read(item, path)
	}
}

// Scalar returns the text of n. If n is empty or is not a single value, Scalar notes a fault and returns false.
func (r *Reader) Scalar(n *yaml.Node, field, want string) (string, bool) {
	if r.isRecording(n, yaml.ScalarNode) {
		r.recording.scalar = textSchema(want)
	}
	return r.text(n, field, want)
}

// text is Scalar without recording a schema. It is for a caller that records a narrower schema than "any text".
func (r *Reader) text(n *yaml.Node, field, want string) (string, bool) {
	if n.Kind != yaml.ScalarNode || IsNull(n) || n.Value == "" {
		r.Fault(field, Describe(n), want)
		return "", false
	}
	return n.Value, true
}

// IsNull says whether n is a value that was left out.
func IsNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() == "!!null" }

// Describe says what n is, for a fault.
func Describe(n *yaml.Node) string {
	switch {
	case n.Kind == yaml.MappingNode:
		return "a mapping"
	case n.Kind == yaml.SequenceNode:
		return "a list"
	case n.Kind == yaml.AliasNode:
		return "an alias (*" + n.Value + ")"
	case IsNull(n), n.Value == "":
		return "empty"
	default:
		return Quote(n.Value)
	}
}

// Quote shortens and quotes a value, for the text of a fault.
func Quote(text string) string { return strconv.Quote(Short(text)) }

// Short cuts a value to 60 characters, for the text of a fault.
func Short(s string) string {
	const most = 60
	if r := []rune(s); len(r) > most {
		return string(r[:most]) + "…"
	}
	return s
}
