package conf

import (
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// The functions in this file return a parser in the form that declare takes: a function that gets a pointer to a field
// of Config, and returns the reader that stores a value in that field.

// number is the parser of a whole number.
func number[T int | uint16](p *parser, low, high int) func(*T) yamldoc.Read {
	return func(out *T) yamldoc.Read { return yamldoc.Number(&p.Reader, out, low, high) }
}

// oneOf is the parser of one of a few words.
func oneOf[T ~string](p *parser, words ...T) func(*T) yamldoc.Read {
	return func(out *T) yamldoc.Read { return yamldoc.Word(&p.Reader, out, words...) }
}

// scalar is the parser of a single value that parse accepts.
func scalar[T any](p *parser, want string, parse func(string) (T, error)) func(*T) yamldoc.Read {
	return func(out *T) yamldoc.Read { return yamldoc.Parsed(&p.Reader, out, want, parse) }
}

// resultOf is the parser that stores the result of read.
func resultOf[T any](read func(n *yaml.Node, field string) T) func(*T) yamldoc.Read {
	return func(out *T) yamldoc.Read {
		return func(n *yaml.Node, field string) { *out = read(n, field) }
	}
}
