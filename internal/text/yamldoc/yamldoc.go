// Package yamldoc reads the YAML files that people write: one document each,
// whatever editor, web page or chat program the text went through.
//
// Root parses the text. A Reader walks the nodes and collects all errors (Faults) at once:
// each names its line, its field, the problem and the expected value. meshd.yaml and
// inventories both use it, so that they accept and reject the same syntax.
//
// A format is written as Read functions, each of which reads one value. A field is the path of a value, such as
// hosts[3].nodeIP. A parameter named want describes a valid value, and becomes the advice in a Fault.
//
// Reader.Schema derives a JSON schema from the same functions. It runs them on sample values, while the Reader is
// "recording": the Reader's methods then note which values they would accept.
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

// Root parses text, and returns the top-level node of its document, or nil if the document is empty.
//
// Root first undoes what copying may have done to the text. It removes Markdown code fences, and replaces the characters
// that look like a space by spaces, and curly quotes by straight quotes. No value in our files needs those characters.
// If the text is valid YAML only with its curly quotes, Root keeps them.
func Root(text []byte) (*yaml.Node, *Fault) {
	text, err := plaintext.Decode(text)
	if e, ok := errors.AsType[*plaintext.EncodingError](err); ok {
		return nil, &Fault{Line: e.Line, Problem: e.Problem, Want: e.Want}
	}
	if err != nil {
		return nil, &Fault{Problem: err.Error()}
	}
	spaced := fences.ReplaceAllString(plaintext.Spaces(string(text)), "")
	straightened := plaintext.Quotes(spaced)
	root, fault := parse([]byte(straightened))
	if fault != nil && straightened != spaced {
		if asWritten, fault := parse([]byte(spaced)); fault == nil {
			return asWritten, nil
		}
	}
	return root, fault
}

// fences matches the Markdown code fences that chat programs and web pages put around a text. None of our documents has
// such a line.
var fences = regexp.MustCompile("(?m)^[ \t]*```[a-zA-Z]*[ \t]*$")

// lowerCaseBooleans rewrites all booleans in and below n as true or false, so that callers compare with one spelling.
// YAML has three spellings of each (YAML 1.2, section 10.3.2).
func lowerCaseBooleans(n *yaml.Node) {
	if n.Kind == yaml.ScalarNode && n.ShortTag() == "!!bool" {
		n.Value = strings.ToLower(n.Value)
	}
	for _, child := range n.Content {
		lowerCaseBooleans(child)
	}
}

// parse returns the top-level node of the only document in text, or nil if that document is missing, empty or null.
func parse(text []byte) (*yaml.Node, *Fault) {
	dec := yaml.NewDecoder(bytes.NewReader(text))
	var doc, second yaml.Node
	switch err := decode(dec, &doc); {
	case errors.Is(err, io.EOF):
		return nil, nil
	case err != nil:
		return nil, syntaxFault(text, err)
	}
	switch err := decode(dec, &second); {
	case errors.Is(err, io.EOF): // there is no second document, as required
	case err != nil:
		return nil, syntaxFault(text, err)
	default:
		return nil, &Fault{Line: second.Line, Problem: "a second document begins here", Want: "one document in a file"}
	}
	if len(doc.Content) == 0 {
		return nil, nil
	}
	root := doc.Content[0]
	lowerCaseBooleans(root)
	if IsNull(root) {
		return nil, nil
	}
	return root, nil
}

// decode calls dec.Decode, and turns a panic into an error. The parser is a third-party library, and the file may
// contain anything.
func decode(dec *yaml.Decoder, n *yaml.Node) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("not readable as YAML: %v", r)
		}
	}()
	return dec.Decode(n)
}

var yamlLine = regexp.MustCompile(`^line ([0-9]+): `)

// syntaxFault converts an error of the YAML parser to a Fault. It first looks for a tab in the indentation, because the
// parser's message for that mistake depends on the tab's position, and never mentions the tab.
func syntaxFault(text []byte, err error) *Fault {
	if line := tabbedLine(text); line > 0 {
		return &Fault{Line: line, Problem: "a tab in the indentation", Want: "spaces"}
	}
	message := strings.TrimPrefix(err.Error(), "yaml: ")
	f := new(Fault)
	if m := yamlLine.FindStringSubmatch(message); m != nil {
		f.Line, _ = strconv.Atoi(m[1]) // the pattern matches only digits
		message = message[len(m[0]):]
	}
	f.Problem = "not YAML: " + message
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
