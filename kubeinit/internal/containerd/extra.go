package containerd

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2/unstable"
)

// statement is a table header or an assignment of extra TOML. Values are not
// understood, only where they end; containerd says what is wrong with them.
type statement struct {
	kind kind
	path []string // of a header as written, of an assignment from the root
	text string
	line int
}

type kind int

const (
	assignment kind = iota
	table
	tables // an element of an array of tables
)

// merge puts assignments to tables that are there into them and returns the
// rest. It refuses what would set a key of ours or open a table in two places.
func merge(sections []*section, extra []statement) ([]statement, error) {
	ours := map[string]*section{}
	var keys [][]string
	for _, s := range sections {
		path := pathOf(s.name)
		ours[joined(path)] = s
		for _, k := range s.keys {
			keys = append(keys, append(slices.Clone(path), k.name))
		}
	}
	var rest []statement
	var errs []error
	into := sections[0]
	at := []string{}
	seen := map[string]bool{}
	for _, e := range extra {
		if e.kind != assignment {
			if into = ours[joined(e.path)]; into == nil || e.kind == tables {
				rest = append(rest, e)
			}
			at = e.path
		}
		if err := refuse(e, at, ours, keys, seen); err != nil {
			errs = append(errs, fmt.Errorf("extraToml:%d: %w", e.line, err))
		}
		switch {
		case e.kind != assignment:
		case into != nil:
			into.extra = append(into.extra, e)
		default:
			rest = append(rest, e)
		}
	}
	return rest, errors.Join(errs...)
}

func refuse(e statement, at []string, ours map[string]*section, keys [][]string, seen map[string]bool) error {
	if e.kind == tables {
		// Elements of an array repeat, and each starts with nothing set.
		for s := range seen {
			if s == joined(e.path) || strings.HasPrefix(s, joined(e.path)+"\x00") {
				delete(seen, s)
			}
		}
	} else if seen[joined(e.path)+string(rune('0'+e.kind))] {
		return fmt.Errorf("%s: appears twice", strings.Join(e.path, "."))
	} else {
		seen[joined(e.path)+string(rune('0'+e.kind))] = true
	}
	for _, k := range keys {
		if e.kind != table && (begins(e.path, k) || begins(k, e.path)) || e.kind == table && begins(e.path, k) {
			return fmt.Errorf("%s: kubeinit sets this itself", strings.Join(k, "."))
		}
	}
	if e.kind == assignment {
		// a.b = 1 opens table a, which must not be one that has a header.
		for n := len(at) + 1; n < len(e.path); n++ {
			if s := ours[joined(e.path[:n])]; s != nil {
				return fmt.Errorf("%s: write it below [%s]", strings.Join(e.path, "."), s.name)
			}
		}
	}
	return nil
}

func begins(path, with []string) bool {
	return len(path) >= len(with) && slices.Equal(path[:len(with)], with)
}

func joined(path []string) string { return strings.Join(path, "\x00") }

// pathOf reads the name of a table of ours.
func pathOf(name string) []string {
	if name == "" {
		return []string{}
	}
	all, err := parse("[" + name + "]")
	if err != nil {
		panic(err) // it is one of a few constants
	}
	return all[0].path
}

// parse divides TOML into its statements. Comments stay with the statement that
// they follow on the same line; others are left out.
func parse(text string) ([]statement, error) {
	text = strings.ReplaceAll(text, "\r\n", "\n")
	var p unstable.Parser // what it calls unstable is its API, which go.mod pins
	p.Reset([]byte(text))
	lineOf := func(at int) int { return 1 + strings.Count(text[:at], "\n") }
	var out []statement
	table := []string{}
	for p.NextExpression() {
		node := p.Expression()
		var path []string
		first, last := -1, 0
		for keys := node.Key(); keys.Next(); {
			key := keys.Node()
			path = append(path, string(key.Data))
			last = int(key.Raw.Offset + key.Raw.Length)
			if first < 0 {
				first = int(key.Raw.Offset)
			}
		}
		e := statement{kind: kinds[node.Kind], path: path, line: lineOf(first)}
		if e.kind == assignment {
			e.path = append(slices.Clone(table), path...)
			last = int(node.Raw.Offset + node.Raw.Length)
		} else {
			table = path
		}
		start := 1 + strings.LastIndexByte(text[:first], '\n')
		rest, _, _ := strings.Cut(text[last:], "\n") // the end of a header, and a comment
		e.text = strings.Trim(text[start:last]+rest, " \t")
		out = append(out, e)
	}
	if err := p.Error(); err != nil {
		at := 0
		if e, ok := errors.AsType[*unstable.ParserError](err); ok && len(e.Highlight) > 0 {
			at = int(p.Range(e.Highlight).Offset)
		}
		return nil, fmt.Errorf("extraToml:%d: %w", lineOf(at), err)
	}
	return out, nil
}

var kinds = map[unstable.Kind]kind{unstable.KeyValue: assignment, unstable.Table: table, unstable.ArrayTable: tables}
