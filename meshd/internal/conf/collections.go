package conf

import (
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// This file has the helpers for YAML lists and mappings that the readers of several keys share.

// oneOrList reads a list, or a single value in its place.
func (p *parser) oneOrList(n *yaml.Node, field, want string, most int, read yamldoc.Read) {
	if n.Kind != yaml.SequenceNode {
		read(n, field)
		return
	}
	p.List(n, field, want, most, read)
	p.notEmpty(n, field, want)
}

// pairs calls read for each entry of a mapping whose keys the user chooses, such as host names.
func (p *parser) pairs(n *yaml.Node, field, want string, read func(key, value *yaml.Node, field string)) {
	if !p.IsFreeMapping(n, want) {
		p.Fault(field, yamldoc.Describe(n), want)
		return
	}
	for pair := range slices.Chunk(n.Content, 2) {
		path := yamldoc.Join(field, yamldoc.Short(pair[0].Value))
		p.Place(path, pair[0].Line)
		read(pair[0], pair[1], path)
	}
}

// notEmpty records a fault if n is an empty list.
func (p *parser) notEmpty(n *yaml.Node, field, want string) {
	if n.Kind == yaml.SequenceNode && len(n.Content) == 0 {
		p.Fault(field, "an empty list", want)
	}
}

// nonEmptyList reads a list of up to most items, and records a fault if the list is empty.
func (p *parser) nonEmptyList(n *yaml.Node, field, want string, most int, read yamldoc.Read) {
	if n.Kind == yaml.SequenceNode && len(n.Content) == 0 {
		p.Fault(field, "an empty list", want)
	}
	p.List(n, field, want, most, read)
}

// valueOf returns the value of a key in the mapping n. It returns nil if n is no mapping or lacks the key.
func valueOf(n *yaml.Node, key string) *yaml.Node {
	for i := 1; i < len(n.Content) && n.Kind == yaml.MappingNode; i += 2 {
		if n.Content[i-1].Value == key {
			return n.Content[i]
		}
	}
	return nil
}
