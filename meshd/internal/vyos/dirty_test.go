package vyos

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

// dirt is what happens to commands on their way from a router into a file.
var dirt = map[string]func(*rand.Rand, []string) []string{
	"no-break spaces": each(func(r *rand.Rand, s string) string { return some(r, s, " ", "\u00a0") }),
	"curly quotes": each(func(_ *rand.Rand, s string) string {
		return regexp.MustCompile(`'([^']*)'`).ReplaceAllString(s, "\u2018$1\u2019")
	}),
	"double quotes":   each(func(_ *rand.Rand, s string) string { return strings.ReplaceAll(s, "'", `"`) }),
	"tabs":            each(func(r *rand.Rand, s string) string { return some(r, s, " ", " \t") }),
	"ends of Windows": each(func(_ *rand.Rand, s string) string { return s + "\r" }),
	"spaces around":   each(func(_ *rand.Rand, s string) string { return "    " + s + "  " }),
	"prompts":         each(func(_ *rand.Rand, s string) string { return "vyos@r30# " + s }),
	"colours":         each(func(_ *rand.Rand, s string) string { return "\x1b[1;32mvyos@r30\x1b[0m# " + s + "\x1b[K" }),
	"line numbers":    numbered,
	"a mail":          each(func(_ *rand.Rand, s string) string { return "> " + s }),
	"a telephone":     each(func(_ *rand.Rand, s string) string { return strings.Replace(s, "set ", "Set ", 1) }),
	"word processors": each(func(r *rand.Rand, s string) string {
		return strings.ReplaceAll(some(r, s, "-", "\u2011"), "--", "\u2013")
	}),
	"soft hyphens":     each(func(r *rand.Rand, s string) string { return some(r, s, "e", "e\u00ad") }),
	"short words":      each(func(_ *rand.Rand, s string) string { return shortener.Replace(s) }),
	"every line twice": func(_ *rand.Rand, lines []string) []string { return append(lines, lines...) },
	"edit":             edited,
	"prompts between": func(_ *rand.Rand, lines []string) []string {
		return strings.Split("vyos@r30:~$ configure\n[edit]\n"+strings.Join(lines, "\n[edit]\n")+"\n[edit]\nvyos@r30# exit\nexit\nvyos@r30:~$ logout\nConnection to r30 closed.", "\n")
	},
	"braces": braces,
}

var shortener = strings.NewReplacer("interfaces openvpn", "int openv", "encryption cipher", "enc ciph", "keep-alive failure-count", "keep fail", "local-address", "local-a", "persistent-tunnel", "pers")

// each is dirt on every line by itself.
func each(change func(*rand.Rand, string) string) func(*rand.Rand, []string) []string {
	return func(r *rand.Rand, lines []string) []string {
		out := make([]string, len(lines))
		for i, line := range lines {
			out[i] = change(r, line)
		}
		return out
	}
}

// some replaces about half of the places.
func some(r *rand.Rand, s, from, to string) string {
	parts := strings.Split(s, from)
	out := parts[0]
	for _, p := range parts[1:] {
		out += []string{from, to}[r.IntN(2)] + p
	}
	return out
}

func numbered(_ *rand.Rand, lines []string) []string {
	out := make([]string, len(lines))
	for i, line := range lines {
		out[i] = fmt.Sprintf("%4d  %s", i+1, line)
	}
	return out
}

// edited goes to the level of the first interface and sets what is below it.
func edited(r *rand.Rand, lines []string) []string {
	var above, below []string
	for _, line := range lines {
		if rest, ok := strings.CutPrefix(line, "set interfaces openvpn vtun1 "); ok {
			below = append(below, "set "+rest)
		} else {
			above = append(above, line)
		}
	}
	way := []string{"edit interfaces openvpn vtun1"}
	if r.IntN(2) == 0 { // to a neighbour, and from there
		way = []string{"edit interfaces openvpn vtun9", "up", "edit openvpn vtun1"}
	}
	return append(append(above, way...), append(below, "top")...)
}

func braces(_ *rand.Rand, lines []string) []string {
	r := newReader(strings.Join(lines, "\n"))
	r.read()
	var out []string
	var write func(n *node, indent string)
	write = func(n *node, indent string) {
		for _, word := range n.values() {
			child := n.children[word]
			leaf := len(child.children) > 0
			for _, v := range child.children {
				leaf = leaf && len(v.children) == 0
			}
			switch {
			case leaf:
				for _, v := range child.values() {
					out = append(out, fmt.Sprintf("%s%s %q", indent, word, v))
				}
			case len(child.children) == 0:
				out = append(out, indent+word)
			default:
				out = append(out, indent+word+" {")
				write(child, indent+"    ")
				out = append(out, indent+"}")
			}
		}
	}
	write(r.root, "")
	return out
}

// save is the text as one of the programs of Windows leaves it.
func save(r *rand.Rand, lines []string) []byte {
	text := strings.Join(lines, "\n") + "\n"
	switch r.IntN(3) {
	case 0:
		return []byte("\ufeff" + text)
	case 1:
		var b []byte
		for _, u := range utf16.Encode([]rune("\ufeff" + text)) {
			b = binary.LittleEndian.AppendUint16(b, u)
		}
		return b
	}
	return []byte(text)
}

// commandFiles are commands of every version, each with a tunnel.
func commandFiles(t testing.TB) map[string][]string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join("testdata", "1.*-*-*.txt"))
	if err != nil || len(paths) < 24 {
		t.Fatal(paths, err)
	}
	all := make(map[string][]string)
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			if strings.HasPrefix(line, "set ") {
				all[path] = append(all[path], strings.TrimSpace(line))
			}
		}
	}
	return all
}

func importLines(t *testing.T, b []byte) (string, *Imported) {
	t.Helper()
	text, err := plaintext.Decode(b)
	if err != nil {
		t.Fatal(err)
	}
	im, err := Import(string(text), ImportOptions{Version: V14, Interface: "vtun1", Router: "203.0.113.11", Prefixes: meshPrefixes()[:1]})
	return fmt.Sprintf("%v\n%s", err, im.Config), im
}

func TestDirtyCommandsReadAsTheCleanOnes(t *testing.T) {
	random := rand.New(rand.NewPCG(14, 1))
	files := commandFiles(t)
	for _, path := range slices.Sorted(maps.Keys(files)) {
		lines := files[path]
		want, _ := importLines(t, []byte(strings.Join(lines, "\n")))
		for _, name := range slices.Sorted(maps.Keys(dirt)) { // the seed gives the same cases in every run
			got, im := importLines(t, save(random, dirt[name](random, lines)))
			if diff := cmp.Diff(want, got); diff != "" {
				t.Fatalf("%s with %s (-clean +dirty):\n%s\n%s", path, name, diff, report(im))
			}
		}
	}
}
