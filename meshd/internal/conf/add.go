package conf

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// AddPeer puts an entry, a YAML mapping in one line, at the start of the list wireguard of a valid configuration
// file. All other lines stay as they are, unless the list or the whole file is in flow style.
func AddPeer(text []byte, entry string) ([]byte, error) {
	return AddEntries(text, "wireguard:\n  - "+entry+"\n")
}

// AddEntries puts entries at the start of a top-level list of a valid configuration file, and adds the list if it is
// missing. section is a line with the key of the list, followed by entries that are indented by two spaces.
// An empty file also gets the comment that names its schema.
//
// In block style, AddEntries inserts text, so that all other lines stay as they are. In flow style, it has to change
// the YAML tree and encode the whole file again.
func AddEntries(text []byte, section string) ([]byte, error) {
	if len(text) == 0 {
		text = []byte(yamldoc.Modeline("meshd"))
	}
	if !utf8.Valid(text) { // the entries are in UTF-8, so a file in UTF-16 is converted
		var err error
		if text, err = plaintext.Decode(text); err != nil {
			return nil, err
		}
	}
	var document, added yaml.Node
	name, entries, _ := strings.Cut(section, ":\n")
	if err := errors.Join(yaml.Unmarshal(text, &document), yaml.Unmarshal([]byte(section), &added)); err != nil {
		return nil, err
	}
	root := new(yaml.Node)
	if len(document.Content) > 0 {
		root = document.Content[0]
	}
	var key, list *yaml.Node
	for pair := range slices.Chunk(root.Content, 2) {
		if pair[0].Value == name {
			key = pair[0]
			list = pair[1]
		}
	}
	lines := strings.SplitAfter(strings.TrimSuffix(string(text), "\n")+"\n", "\n")
	addedPair := added.Content[0].Content // the key and the list of section
	switch {
	// The first case and the third case insert text. The other cases change the tree, which is encoded below.
	case list == nil && root.Style != yaml.FlowStyle:
		return []byte(strings.Join(lines, "") + section), nil
	case list == nil:
		root.Content = append(root.Content, addedPair...)
	case list.Kind == yaml.SequenceNode && list.Style != yaml.FlowStyle:
		// Insert the entries below the line of the key, with the indentation of the existing entries.
		var indented []string
		for line := range strings.Lines(entries) {
			indented = append(indented, strings.Repeat(" ", list.Column-1)+strings.TrimPrefix(line, "  "))
		}
		return []byte(strings.Join(slices.Insert(lines, min(key.Line, len(lines)), indented...), "")), nil
	default: // the list is in flow style, or the key has no value
		*list = yaml.Node{Kind: yaml.SequenceNode, Content: append(addedPair[1].Content, list.Content...)}
	}
	root.Style = 0 // block style
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	err := errors.Join(encoder.Encode(&document), encoder.Close())
	return out.Bytes(), err
}
