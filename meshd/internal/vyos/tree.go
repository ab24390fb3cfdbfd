package vyos

import (
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/imported"
)

// tree reads a configuration with braces, as config.boot and "show
// configuration" have it, up to the brace that closes the first one.
func (r *reader) tree() {
	var stack [][]string // the words before each open brace
	path := func(words []string) []string { return append(slices.Concat(stack...), words...) }
	begin := r.next + 1
	for r.next < len(r.lines) {
		line, number := r.take()
		line = r.changed(line, number)
		if r.isRelease(line) || isComment(line) {
			continue
		}
		statements, problem := r.statements(line, number)
		if problem != "" {
			about, _ := expand(outer(path(nil)))
			r.fault(number, about, "the file as it is on the router, /config/config.boot", "%s", problem)
			continue
		}
		for _, s := range statements {
			switch {
			case s.end && len(stack) == 0:
				r.fault(number, nil, "the whole file", "this brace closes nothing: the beginning is missing")
			case s.end:
				stack = stack[:len(stack)-1]
			default:
				r.leaf(path(s.words), number)
				if s.open {
					stack = append(stack, s.words)
				}
			}
		}
		if len(stack) == 0 {
			return
		}
		if len(stack) > maxDepth {
			r.fault(number, nil, "the file as it is on the router, /config/config.boot", "there are more than %d levels of braces", maxDepth)
			r.next = len(r.lines)
			return
		}
	}
	r.fault(begin, nil, "the whole file", "%d braces are not closed: the end is missing", len(stack))
}

// outer puts a tunnel that stands for itself where it belongs: "show" within a
// level leaves the levels above out.
func outer(path []string) []string {
	if len(path) > 0 && path[0] == "openvpn" {
		return append([]string{"interfaces"}, path...)
	}
	return path
}

func (r *reader) leaf(path []string, number int) {
	if path = outer(path); len(path) == 0 {
		return
	}
	r.commands++
	r.root.add(path, number)
	if misplaced(path) {
		r.fault(number, nil, "the file as it is on the router, /config/config.boot",
			"%s is not a valid path for a tunnel setting", imported.Quote(strings.Join(path, " ")))
	}
}

// changed takes off the mark that configuration mode puts before settings that
// are not committed yet.
func (r *reader) changed(line string, number int) string {
	if len(line) < 2 || line[1] != ' ' && line[1] != '\t' {
		return line
	}
	switch line[0] {
	case '+', '>':
		return line[1:]
	case '-':
		r.fault(number, nil, "commit or discard on the router, then copy again", "the minus marks a setting that is deleted and not yet committed")
	}
	return line
}

func isComment(line string) bool {
	line = strings.TrimSpace(line)
	return strings.HasPrefix(line, "//") || strings.HasPrefix(line, "/*")
}

// statement is what stands between ends of lines and braces.
type statement struct {
	words []string
	open  bool // an opening brace follows
	end   bool // it is a closing brace
}

// statements cuts a line, or more where a quoted value goes on in the next ones.
func (r *reader) statements(line string, number int) ([]statement, string) {
	for end := number + maxWrapped; ; {
		found, problem := cutStatements(line)
		if problem != imported.OpenQuote || r.next >= min(end, len(r.lines)) {
			return found, problem
		}
		next, _ := r.take()
		line += "\n" + next
	}
}

func cutStatements(line string) ([]statement, string) {
	var found []statement
	begin, quote := 0, byte(0)
	flush := func(end int, open bool) string {
		words, problem := imported.SplitWithoutComments(line[begin:end])
		if problem == "" && (len(words) > 0 || open) {
			found = append(found, statement{words: words, open: open})
		}
		return problem
	}
	for i := 0; i < len(line); i++ {
		switch c := line[i]; {
		case c == '\\' && quote != '\'':
			i++
		case quote != 0:
			if c == quote {
				quote = 0
			}
		case c == '"' || c == '\'':
			quote = c
		case c == '{' || c == '}':
			if problem := flush(i, c == '{'); problem != "" {
				return nil, problem
			}
			if c == '}' {
				found = append(found, statement{end: true})
			}
			begin = i + 1
		}
	}
	if quote != 0 {
		return nil, imported.OpenQuote
	}
	return found, flush(len(line), false)
}
