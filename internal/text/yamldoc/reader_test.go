package yamldoc

import (
	"errors"
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"
)

// box is what a file of these tests describes.
type box struct {
	Name   string
	Size   int
	Open   bool
	Files  []string
	Prefix netip.Prefix
}

// read goes through a whole document, and says which of its fields are broken.
func read(text string) (b box, broken []string, err error) {
	r := &Reader{Report: Report{File: "dir/f"}, Meant: map[string]string{"label": "name"}}
	root := r.Document([]byte(text), "lines such as \"name: a\"")
	if root != nil {
		r.Mapping(root, "", "",
			Required("name", "\"name:\" with a or b", Word(r, &b.Name, "a", "b")),
			Optional("size", Number(r, &b.Size, 1, 9)),
			Optional("lid", func(n *yaml.Node, f string) {
				r.Mapping(n, f, "\"open:\" below it", Optional("open", r.Bool(&b.Open)))
			}),
			Optional("files", func(n *yaml.Node, f string) {
				first := map[string]string{}
				r.List(n, f, "a list of files", 3, func(n *yaml.Node, f string) {
					var path string
					r.Path(&path)(n, f)
					if r.Unique(first, path, f, "each file once") {
						b.Files = append(b.Files, path)
					}
				})
			}),
			Optional("prefix", func(n *yaml.Node, f string) { b.Prefix, _ = r.Prefix(n, f) }),
		)
	}
	for _, field := range []string{"name", "size", "lid", "lid.open", "files", "files[0]", "files[1]"} {
		if r.Broken(field) {
			broken = append(broken, field)
		}
	}
	return b, broken, r.Err()
}

func TestFieldsAreRead(t *testing.T) {
	got, broken, err := read("name: b\nsize: 3\nlid: {open: TRUE}\nfiles: [/a/../b, c]\nprefix: 10.0.0.0/8\n")
	if err != nil || broken != nil {
		t.Fatal(err, broken)
	}
	want := box{"b", 3, true, []string{"/b", "dir/c"}, netip.MustParsePrefix("10.0.0.0/8")}
	if diff := cmp.Diff(want, got, cmp.Comparer(func(a, b netip.Prefix) bool { return a == b })); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestFaultsNameLineFieldAndCure(t *testing.T) {
	for name, tt := range map[string]struct {
		text, want string
		broken     []string
	}{
		"nothing in it":      {"{}", `dir/f: has no name; want "name:" with a or b`, []string{"name"}},
		"list":               {"\n- a", `dir/f:2: the file is a list; want lines such as "name: a"`, nil},
		"unknown key":        {"name: a\nsise: 1", "dir/f:2: sise: unknown key; want size", nil},
		"key from elsewhere": {"name: a\nla-bel: b", "dir/f:2: la-bel: unknown key; want name", nil},
		"key far from all":   {"name: a\ncolour: b", "dir/f:2: colour: unknown key; want one of name, size, lid, files, prefix", nil},
		"key twice":          {"name: a\nsize: 1\nname: b", "dir/f:3: name: is already in line 1; want each key once", []string{"name"}},
		"key that is a list": {"name: a\nlid:\n  [b]: c", "dir/f:3: lid: a key that is a list; want one of open", []string{"lid", "lid.open"}},
		"block without form": {"name: a\nlid:\n  - b", `dir/f:2: lid: a list; want "open:" below it`, []string{"lid", "lid.open"}},
		"slip in a word":     {"name: a\nlid: {open: treu}", `dir/f:2: lid.open: "treu"; want true`, []string{"lid", "lid.open"}},
		"number":             {"name: a\nsize: 10", "dir/f:2: size: 10; want a number from 1 to 9", []string{"size"}},
		"long list":          {"name: a\nfiles: [a, b, c, d]", "dir/f:2: files: 4 entries; want at most 3", []string{"files", "files[0]", "files[1]"}},
		"item twice":         {"name: a\nfiles:\n- a\n- ./a", "dir/f:4: files[1]: dir/a is already in line 3; want each file once", []string{"files", "files[1]"}},
		"host bits":          {"name: a\nprefix: 10.1.0.0/8", "dir/f:2: prefix: 10.1.0.0/8 has host bits; want 10.0.0.0/8", nil},
		"by line":            {"prefix: x\nname: c\nsize: x", "dir/f:1: prefix: \"x\"; want " + WantPrefix + "\ndir/f:2: name: \"c\"; want a or b\ndir/f:3: size: x; want a number from 1 to 9", []string{"name", "size"}},
	} {
		t.Run(name, func(t *testing.T) {
			_, broken, err := read(tt.text)
			if _, ok := errors.AsType[Faults](err); !ok {
				t.Fatalf("error %v, want faults", err)
			}
			if diff := cmp.Diff(tt.want, err.Error()); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
			if !slices.Equal(broken, tt.broken) {
				t.Errorf("broken: %q, want %q", broken, tt.broken)
			}
		})
	}
}
