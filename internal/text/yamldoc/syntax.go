package yamldoc

import (
	"slices"

	"go.yaml.in/yaml/v3"
)

// Schema returns the schema of what read accepts. The function read must use r, and r is of no use afterwards.
//
// The schema is derived by running read on sample values: null, an empty list and an empty mapping. Meanwhile the Reader
// records the arguments that read passes to Scalar, Number, Choice, List and Mapping. The Reader does the same for the
// functions of the items and the keys. If a value's function calls none of these, the schema accepts any value there.
func (r *Reader) Schema(read Read) *Schema {
	var root valueSyntax
	r.record(&root, read)
	return root.schema()
}

// Variant declares that the current value has other keys if it looks like a sample, such as "{mode: server}". A function that
// chooses its keys by the content of a mapping must call Variant, because Schema would see only the keys of an empty mapping.
func (r *Reader) Variant(sample string) {
	if s := r.recording; s != nil && !slices.Contains(s.samples, sample) {
		s.samples = append(s.samples, sample)
	}
}

// Keyword reports whether n is one of a few words that may stand in place of another value.
func (r *Reader) Keyword(n *yaml.Node, words ...string) bool {
	r.recordWords(n, words)
	return slices.Contains(words, n.Value)
}

// Offer declares words that an editor completes for n, beside the other values that the caller accepts.
func (r *Reader) Offer(n *yaml.Node, words ...string) { r.recordWords(n, words) }

// IsFreeMapping reports whether n is a mapping, and declares that the user chooses its keys. want says what n should be.
func (r *Reader) IsFreeMapping(n *yaml.Node, want string) bool {
	r.Declare(func() *Schema { return &Schema{Description: want, Types: []string{"object"}} })
	return n.Kind == yaml.MappingNode
}

// Declare gives the schema of the current value, for a function that walks the nodes itself. Only Schema calls build.
func (r *Reader) Declare(build func() *Schema) {
	if r.recording != nil {
		r.recording.declared = build()
	}
}

// valueSyntax is what a Reader has recorded about one value. The value may have several forms: a word, another single
// value, a list or a mapping. The fields of a form are nil if the value does not have that form.
type valueSyntax struct {
	samples []string // the YAML texts on which the value's Read function is run

	words  []string // from Choice, Keyword and Offer
	scalar *Schema  // for a single value that is none of the words

	list  *Schema // for a list, without the schema of its items
	items *valueSyntax

	keys     map[string]*valueSyntax // for a mapping: the keys of all its variants
	required []string                // the keys that every variant requires

	declared *Schema // from Declare
}

// record adds to s what read does with each sample.
func (r *Reader) record(s *valueSyntax, read Read) {
	outer := r.recording
	r.recording = s
	s.samples = []string{"null", "[]", "{}"}
	for i := 0; i < len(s.samples); i++ { // Variant adds samples
		var document yaml.Node
		if err := yaml.Unmarshal([]byte(s.samples[i]), &document); err != nil {
			panic(err) // the samples are constants
		}
		read(document.Content[0], "sample")
	}
	r.recording = outer
}

// isRecording reports whether Schema is running, and n is the sample of this kind.
func (r *Reader) isRecording(n *yaml.Node, kind yaml.Kind) bool {
	return r.recording != nil && n.Kind == kind
}

// recordWords notes that the current value may be one of the words. It does nothing unless Schema is running.
func (r *Reader) recordWords(n *yaml.Node, words []string) {
	if !r.isRecording(n, yaml.ScalarNode) {
		return
	}
	for _, word := range words {
		if !slices.Contains(r.recording.words, word) {
			r.recording.words = append(r.recording.words, word)
		}
	}
}

// recordList notes that the current value may be a list of up to most items, and records the function that reads an item.
func (r *Reader) recordList(want string, most int, item Read) {
	s := r.recording
	if s.list == nil {
		s.list = &Schema{Description: want, Types: []string{"array"}}
		s.items = new(valueSyntax)
	}
	s.list.MaxItems = max(s.list.MaxItems, most)
	r.record(s.items, item)
}

// recordMapping merges the keys of one variant of a mapping into the record of the current value. The schema allows a key
// that any variant has, and requires a key only if all variants require it.
func (r *Reader) recordMapping(keys []Key) {
	s := r.recording
	isFirstVariant := s.keys == nil
	if isFirstVariant {
		s.keys = make(map[string]*valueSyntax)
	}
	var required []string
	for _, key := range keys {
		if s.keys[key.name] == nil {
			s.keys[key.name] = new(valueSyntax)
		}
		r.record(s.keys[key.name], key.read)
		requiredSoFar := isFirstVariant || slices.Contains(s.required, key.name)
		if key.wantIfMissing != "" && requiredSoFar {
			required = append(required, key.name)
		}
	}
	s.required = required
}

// schema returns the schema that accepts each recorded form. Without a form, that schema accepts every value.
func (s *valueSyntax) schema() *Schema {
	var forms []*Schema
	if s.words != nil {
		forms = append(forms, choiceSchema(s.words))
	}
	if s.scalar != nil {
		forms = append(forms, s.scalar)
	}
	if s.list != nil {
		s.list.Items = s.items.schema()
		forms = append(forms, s.list)
	}
	if s.keys != nil {
		properties := make(map[string]*Schema)
		for name, value := range s.keys {
			properties[name] = value.schema()
		}
		forms = append(forms, &Schema{Types: []string{"object"}, Required: s.required, AdditionalProperties: new(false), Properties: properties})
	}
	if s.declared != nil {
		forms = append(forms, s.declared)
	}
	if len(forms) == 1 {
		return forms[0]
	}
	return &Schema{AnyOf: forms}
}
