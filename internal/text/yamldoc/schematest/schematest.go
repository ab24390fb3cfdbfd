// Package schematest compares the JSON schema of a file format with the format's parser, by means of an outside validator.
package schematest

import (
	"bytes"
	_ "embed"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

//go:embed validate.py
var validator string

// mutations is the number of random changes that Compare tries.
const mutations = 1500

// Compare checks a schema against the parser of the same format, in three ways:
//   - The schema accepts each text that parse accepts. The texts are the YAML files of the repository, the YAML blocks of
//     its Markdown pages, and random changes of both. The schema may accept more than the parser does.
//   - The schema refuses each of those files and blocks after its first key is misspelt.
//   - The description of each top-level key links to a page of the repository.
func Compare(t *testing.T, repository string, schema *yamldoc.Schema, parse func(file string, text []byte) error) {
	t.Helper()
	isRefused := func(s sample) bool { return parse(s.file, s.text) != nil }
	checkLinks(t, repository, schema)
	examples := slices.DeleteFunc(readSamples(t, repository), isRefused)
	if len(examples) < 2 {
		t.Fatalf("the parser accepts %d examples, want more", len(examples))
	}
	random := rand.New(rand.NewPCG(1, 2))
	var changed, misspelt []sample
	for i := range mutations {
		changed = append(changed, examples[i%len(examples)].edit(t, func(root *yaml.Node) { mutate(random, root) }))
	}
	changed = slices.DeleteFunc(changed, isRefused)
	for _, example := range examples {
		misspelt = append(misspelt, example.edit(t, func(root *yaml.Node) { root.Content[0].Value += "x" }))
	}
	t.Logf("the parser accepts %d examples and %d random changes", len(examples), len(changed))

	valid := slices.Concat(examples, changed)
	for i, problem := range validate(t, schema, valid) {
		if problem != "" {
			t.Fatalf("%s: only the schema refuses this text: %s\n%s", valid[i].file, problem, valid[i].text)
		}
	}
	for i, problem := range validate(t, schema, misspelt) {
		if problem == "" {
			t.Errorf("%s: the schema accepts a misspelt first key", misspelt[i].file)
		}
	}
}

// checkLinks checks that the description of each top-level key links to a page that the repository has.
func checkLinks(t *testing.T, repository string, schema *yamldoc.Schema) {
	t.Helper()
	if schema == nil {
		return
	}
	for name, value := range schema.Properties {
		_, page, hasLink := strings.Cut(value.Description, "/blob/main/")
		if _, err := os.Stat(path.Join(repository, page)); !hasLink || err != nil {
			t.Errorf("%s: the description %q links to no page", name, value.Description)
		}
	}
	checkLinks(t, repository, schema.Then)
	checkLinks(t, repository, schema.Else)
}

// Agree checks that both the schema and parse accept the texts that are marked true, and that both refuse the other texts.
func Agree(t *testing.T, schema *yamldoc.Schema, parse func(file string, text []byte) error, isValid map[string]bool) {
	t.Helper()
	var samples []sample
	for text := range isValid {
		samples = append(samples, sample{"f.yaml", []byte(text)})
	}
	for i, problem := range validate(t, schema, samples) {
		s := samples[i]
		want := isValid[string(s.text)]
		err := parse(s.file, s.text)
		parserAccepts, schemaAccepts := err == nil, problem == ""
		if parserAccepts != want || schemaAccepts != want {
			t.Errorf("the parser says %v and the schema says %q, want valid = %t, for\n%s", err, problem, want, s.text)
		}
	}
}

// sample is a YAML text, with the file name that the parser gets. For edit, its first document must be a mapping.
type sample struct {
	file string
	text []byte
}

// readSamples returns the repository's YAML files and the YAML blocks of its Markdown pages, if they begin with a mapping
// that is not empty.
func readSamples(t *testing.T, repository string) (samples []sample) {
	t.Helper()
	add := func(name string, text []byte) {
		var keys map[string]yaml.Node
		if yaml.Unmarshal(text, &keys) == nil && len(keys) > 0 {
			samples = append(samples, sample{path.Join(repository, name), text})
		}
	}
	tree := os.DirFS(repository)
	for _, dir := range []string{"docs", "examples", "internal", "kubeinit", "meshd"} {
		must(t, fs.WalkDir(tree, dir, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || !slices.Contains([]string{".md", ".yaml"}, path.Ext(name)) {
				return err
			}
			text, err := fs.ReadFile(tree, name)
			if path.Ext(name) == ".yaml" {
				add(name, text)
				return err
			}
			for _, block := range strings.Split(string(text), "```yaml\n")[1:] {
				block, _, _ = strings.Cut(block, "```")
				add(name, []byte(block))
			}
			return err
		}))
	}
	return samples
}

// edit returns the sample with a changed first document.
func (s sample) edit(t *testing.T, change func(root *yaml.Node)) sample {
	t.Helper()
	documents := decodeAll[yaml.Node](t, s.text)
	change(documents[0].Content[0])
	var text bytes.Buffer
	encoder := yaml.NewEncoder(&text)
	for _, document := range documents {
		must(t, encoder.Encode(&document))
	}
	must(t, encoder.Close())
	return sample{s.file, text.Bytes()}
}

// replacements are values of each type, and words that parsers often take in place of another value.
var replacements = []string{"null", "[]", "{}", "true", `"false"`, "auto", "off", "0", "1", `"2"`, "1.5", "[10.9.0.0/16]", "{a: b}"}

// mutate deletes or changes one random value below parent, which is a mapping or a list that is not empty.
func mutate(random *rand.Rand, parent *yaml.Node) {
	width := 1 // the nodes of one entry: an item, or a key and its value
	if parent.Kind == yaml.MappingNode {
		width = 2
	}
	first := width * random.IntN(len(parent.Content)/width)
	value := parent.Content[first+width-1]
	hasEntries := len(value.Content) > 0
	switch choice := random.IntN(6); {
	case hasEntries && random.IntN(4) > 0: // three times in four, go one level deeper
		mutate(random, value)
	case choice == 0: // delete the entry
		parent.Content = slices.Delete(parent.Content, first, first+width)
	case choice == 1: // wrap the value in a list
		*value = yaml.Node{Kind: yaml.SequenceNode, Content: []*yaml.Node{new(*value)}}
	case choice == 2 && hasEntries: // replace the value by its first item or key
		*value = *value.Content[0]
	default: // replace the value by one of replacements
		var document yaml.Node
		_ = yaml.Unmarshal([]byte(replacements[random.IntN(len(replacements))]), &document) // the texts are valid
		*value = *document.Content[0]
	}
}

// validate runs the outside validator. For each sample, it returns the errors of the sample's documents, or "".
func validate(t *testing.T, schema *yamldoc.Schema, samples []sample) []string {
	t.Helper()
	request := struct {
		Schema    *yamldoc.Schema
		Documents []any
	}{Schema: schema}
	var sampleOf []int // the index of the sample that each document belongs to
	for i, s := range samples {
		for _, document := range decodeAll[any](t, s.text) {
			request.Documents = append(request.Documents, document)
			sampleOf = append(sampleOf, i)
		}
	}
	input, err := json.Marshal(request)
	must(t, err)
	cmd := exec.CommandContext(t.Context(), "/usr/bin/python3", "-c", validator) // the Python that has the distribution's modules
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = t.Output()
	output, err := cmd.Output()
	must(t, err)
	var ofDocuments []string
	must(t, json.Unmarshal(output, &ofDocuments))
	problems := make([]string, len(samples))
	for document, i := range sampleOf {
		problems[i] += ofDocuments[document]
	}
	return problems
}

func decodeAll[T any](t *testing.T, text []byte) (documents []T) {
	t.Helper()
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	for {
		var document T
		err := decoder.Decode(&document)
		if errors.Is(err, io.EOF) {
			return documents
		}
		must(t, err)
		documents = append(documents, document)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
