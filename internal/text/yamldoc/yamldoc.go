// Package yamldoc reads the YAML files that people write: one document each,
// whatever editor, web page or chat program the text went through.
//
// Root parses the text. A Reader walks the nodes and collects all errors (Faults) at once:
// each names its line, its field, the problem and the expected value. meshd.yaml and
// inventories both use it, so that they accept and reject the same syntax.
// Reader.Schema derives a JSON schema from the functions that read a file.
package yamldoc

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

// Root returns what the document in text consists of, nil if it is empty.
//
// Characters that look like a space are one, and curly quotes are straight ones:
// no value in our files means them. What is nothing but a broken value after
// that stays as it was written.
func Root(text []byte) (*yaml.Node, *Fault) {
	text, err := plaintext.Decode(text)
	if e, ok := errors.AsType[*plaintext.EncodingError](err); ok {
		return nil, &Fault{Line: e.Line, Problem: e.Problem, Want: e.Want}
	}
	if err != nil {
		return nil, &Fault{Problem: err.Error()}
	}
	spaced := fences.ReplaceAllString(plaintext.Spaces(string(text)), "")
	root, fault := parse([]byte(plaintext.Quotes(spaced)))
	if fault != nil && plaintext.Quotes(spaced) != spaced {
		if asWritten, fault := parse([]byte(spaced)); fault == nil {
			return asWritten, nil
		}
	}
	return root, fault
}

// fences are the lines that chat programs and web pages put around a text. No
// document of ours has such a line.
var fences = regexp.MustCompile("(?m)^[ \t]*```[a-zA-Z]*[ \t]*$")

// plainBooleans writes true and false in the one way that readers compare with.
// YAML has three (YAML 1.2, section 10.3.2).
func plainBooleans(n *yaml.Node) {
	if n.Kind == yaml.ScalarNode && n.ShortTag() == "!!bool" {
		n.Value = strings.ToLower(n.Value)
	}
	for _, child := range n.Content {
		plainBooleans(child)
	}
}

func parse(text []byte) (*yaml.Node, *Fault) {
	dec := yaml.NewDecoder(bytes.NewReader(text))
	var doc, second yaml.Node
	switch err := decode(dec, &doc); {
	case errors.Is(err, io.EOF):
		return nil, nil
	case err != nil:
		return nil, syntax(text, err)
	}
	switch err := decode(dec, &second); {
	case errors.Is(err, io.EOF):
	case err != nil:
		return nil, syntax(text, err)
	default:
		return nil, &Fault{Line: second.Line, Problem: "a second document begins here", Want: "one document in a file"}
	}
	if len(doc.Content) == 0 {
		return nil, nil
	}
	plainBooleans(doc.Content[0])
	if root := doc.Content[0]; root.Kind != yaml.ScalarNode || root.ShortTag() != "!!null" {
		return root, nil
	}
	return nil, nil
}

// decode is dec.Decode without its panics: the parser is not ours, and the
// file may be anything.
func decode(dec *yaml.Decoder, n *yaml.Node) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("not readable as YAML: %v", r)
		}
	}()
	return dec.Decode(n)
}

var yamlLine = regexp.MustCompile(`^line ([0-9]+): `)

// syntax is an error of the YAML parser. What it says about tabs depends on
// where the tab stands, and never says tab; so that is looked for first.
func syntax(text []byte, err error) *Fault {
	if line := tabbedLine(text); line > 0 {
		return &Fault{Line: line, Problem: "a tab in the indentation", Want: "spaces"}
	}
	said := strings.TrimPrefix(err.Error(), "yaml: ")
	f := new(Fault)
	if m := yamlLine.FindStringSubmatch(said); m != nil {
		f.Line, _ = strconv.Atoi(m[1])
		said = said[len(m[0]):]
	}
	f.Problem = "not YAML: " + said
	return f
}

// tabbedLine returns the first line that is indented with a tab, or 0.
func tabbedLine(text []byte) int {
	n := 0
	for line := range bytes.Lines(text) {
		n++
		indent := line[:len(line)-len(bytes.TrimLeft(line, " \t"))]
		if bytes.ContainsRune(indent, '\t') && len(bytes.TrimSpace(line)) > 0 {
			return n
		}
	}
	return 0
}
