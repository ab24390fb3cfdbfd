// Package yamldoc reads the YAML files that people write: one document each.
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
// Characters that look like a space count as spaces, because YAML would take them for a part of a key or a value.
func Root(text []byte) (*yaml.Node, *Fault) {
	text, err := plaintext.Decode(text)
	if e, ok := errors.AsType[*plaintext.EncodingError](err); ok {
		return nil, &Fault{Line: e.Line, Problem: e.Problem, Want: e.Want}
	}
	if err != nil {
		return nil, &Fault{Problem: err.Error()}
	}
	text = []byte(plaintext.Spaces(string(text)))
	if at := codeFence.FindIndex(text); at != nil {
		line := 1 + bytes.Count(text[:at[0]], []byte("\n"))
		return nil, &Fault{Line: line, Problem: "a code fence of Markdown", Want: "the file without that line"}
	}
	return parse(text)
}

// codeFence matches a line that YAML would append to the value before it, if the line is indented.
var codeFence = regexp.MustCompile("(?m)^[ \t]*```[a-zA-Z]*[ \t]*$")

// apostrophe matches the typographic apostrophe within a word, which cannot be meant as a quote.
var apostrophe = regexp.MustCompile("\\pL\u2019\\pL")

// curlyQuote refuses the first unquoted key or value in or below n that has a curly quote. The author has meant a
// straight quote, but YAML would make the character a part of the value.
func curlyQuote(n *yaml.Node) *Fault {
	const quotedOrBlock = yaml.SingleQuotedStyle | yaml.DoubleQuotedStyle | yaml.LiteralStyle | yaml.FoldedStyle
	value := apostrophe.ReplaceAllString(n.Value, "")
	if n.Style&quotedOrBlock == 0 && plaintext.Quotes(value) != value {
		return &Fault{Line: n.Line, Problem: "a curly quote", Want: `straight quotes (" or ') around the value`}
	}
	for _, child := range n.Content {
		if fault := curlyQuote(child); fault != nil {
			return fault
		}
	}
	return nil
}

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
	if fault := curlyQuote(root); fault != nil {
		return nil, fault
	}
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
