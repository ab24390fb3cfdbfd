package yamldoc

import (
	"encoding/binary"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"
)

const clean = "log:\n  level: debug\nname: \"a b\"\n"

func utf16Text(s string, order binary.AppendByteOrder) string {
	var b []byte
	for _, u := range utf16.Encode([]rune(s)) {
		b = order.AppendUint16(b, u)
	}
	return string(b)
}

// values is a document as plain Go values.
func values(t *testing.T, n *yaml.Node) any {
	t.Helper()
	var v any
	if n != nil {
		if err := n.Decode(&v); err != nil {
			t.Fatal(err)
		}
	}
	return v
}

func TestSavedAndPastedTextIsTheSameDocument(t *testing.T) {
	want := map[string]any{"log": map[string]any{"level": "debug"}, "name": "a b"}
	for name, text := range map[string]string{
		"clean":                        clean,
		"byte-order mark":              "\ufeff" + clean,
		"UTF-16 of Windows":            utf16Text("\ufeff"+clean, binary.LittleEndian),
		"line ends of Windows":         strings.ReplaceAll(clean, "\n", "\r\n"),
		"no-break space in front":      strings.Replace(clean, "  level", "\u00a0 level", 1),
		"no-break space after a colon": strings.Replace(clean, "level: ", "level:\u00a0", 1),
		"no-break space at the end":    strings.Replace(clean, "debug", "debug\u202f", 1),
	} {
		t.Run(name, func(t *testing.T) {
			root, fault := Root([]byte(text))
			if fault != nil {
				t.Fatal(*fault)
			}
			if diff := cmp.Diff(any(want), values(t, root)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestBooleansHaveOneSpelling(t *testing.T) {
	root, fault := Root([]byte("[TRUE, True, true, False, \"TRUE\"]"))
	if fault != nil {
		t.Fatal(*fault)
	}
	var got []string
	for _, n := range root.Content {
		got = append(got, n.Value)
	}
	if diff := cmp.Diff([]string{"true", "true", "true", "false", "TRUE"}, got); diff != "" {
		t.Error(diff)
	}
}

func TestQuotesWithinAQuotedValueStay(t *testing.T) {
	root, fault := Root([]byte("name: 'Peter\u2019s router'\n"))
	if fault != nil {
		t.Fatal(*fault)
	}
	if got := values(t, root); !cmp.Equal(got, any(map[string]any{"name": "Peter\u2019s router"})) {
		t.Errorf("got %q", got)
	}
}

func TestAnApostropheWithinAWordStays(t *testing.T) {
	const path = "/home/anna\u2019s/hosts"
	root, fault := Root([]byte(path))
	if fault != nil || root.Value != path {
		t.Errorf("got %+v, %+v, want %q", root, fault, path)
	}
}

func TestFaultsNameLineAndCause(t *testing.T) {
	const saveAs = `the file saved as UTF-8; editors offer that under "Save as" or "Encoding"`
	const straight = `straight quotes (" or ') around the value`
	for name, tc := range map[string]struct {
		text string
		want Fault
	}{
		"a legacy code page": {"a: b\n# B\xfcro\n", Fault{Line: 2, Problem: "is not UTF-8, but perhaps Windows-1252", Want: saveAs}},
		"a code fence":       {"a: b\n  ```\n", Fault{Line: 2, Problem: "a code fence of Markdown", Want: "the file without that line"}},
		"curly quotes":       {"a: b\nc: [\u201cd\u201d]\n", Fault{Line: 2, Problem: "a curly quote", Want: straight}},
		"curly apostrophes":  {"a: \u2018Peter\u2019\n", Fault{Line: 1, Problem: "a curly quote", Want: straight}},
		"a tab":              {"log:\n\tlevel: info\n", Fault{Line: 2, Problem: "a tab in the indentation", Want: "spaces"}},
		"two documents":      {"a: b\n---\nc: d\n", Fault{Line: 2, Problem: "a second document begins here", Want: "one document in a file"}},
		"no YAML":            {"a: b: c\n", Fault{Line: 0, Problem: "not YAML: mapping values are not allowed in this context", Want: ""}},
	} {
		t.Run(name, func(t *testing.T) {
			root, fault := Root([]byte(tc.text))
			if root != nil || fault == nil {
				t.Fatalf("read %q", tc.text)
			}
			if diff := cmp.Diff(tc.want, *fault); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestNothingIsNoFault(t *testing.T) {
	for _, text := range []string{"", "\ufeff", "# a comment\n", "---\n", "null\n", "~"} {
		if root, fault := Root([]byte(text)); root != nil || fault != nil {
			t.Errorf("%q: %v, %v", text, root, fault)
		}
	}
}

func FuzzRoot(f *testing.F) {
	for _, text := range []string{clean, "a: [b, {c: d}]", "&a [*a]", "a: \u201cb\u201d", "\xff\xfea\x00", "? |\n x\n", "a:\n\t- b"} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		root, fault := Root(text)
		if fault != nil && (root != nil || fault.Problem == "") {
			t.Errorf("%q: both %v and %v", text, root, fault)
		}
	})
}
