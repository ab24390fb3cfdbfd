package vyos

import (
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/imported"
)

// readBraces reads a configuration with braces, the format of config.boot and of "show configuration". The words before
// all open braces, followed by the words of a statement, are the path of a setting. For example,
//
//	interfaces { openvpn vtun1 { mode site-to-site } }
//
// adds the same nodes to r.root as "set interfaces openvpn vtun1 mode site-to-site".
// readBraces returns after the first line at whose end no brace is open.
func (r *reader) readBraces() {
	var stack [][]string // the words before each open brace
	path := func(words []string) []string { return append(slices.Concat(stack...), words...) }
	begin := r.next + 1
	for r.next < len(r.lines) {
		line, number := r.nextLine()
		line = r.withoutChangeMark(line, number)
		if r.recordRelease(line) || isComment(line) {
			continue
		}
		statements, problem := r.statements(line, number)
		if problem != "" {
			about, _ := expand(withInterfacesLevel(path(nil))) // the path only says which settings the fault concerns
			r.fault(number, about, "the file as it is on the router, /config/config.boot", "%s", problem)
			continue
		}
		for _, s := range statements {
			switch {
			case s.end && len(stack) == 0:
				// A fault with the path nil may concern any setting, and so prevents the import of every tunnel.
				r.fault(number, nil, "the whole file", "this brace closes nothing: the beginning is missing")
			case s.end:
				stack = stack[:len(stack)-1]
			default:
				r.addPath(path(s.words), number)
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

// withInterfacesLevel puts "interfaces" before a path that begins with "openvpn". The output of "show" within a level
// lacks the levels above.
func withInterfacesLevel(path []string) []string {
	if len(path) > 0 && path[0] == "openvpn" {
		return append([]string{"interfaces"}, path...)
	}
	return path
}

// addPath adds the path of one statement to the tree. number is its line.
func (r *reader) addPath(path []string, number int) {
	path = withInterfacesLevel(path)
	if len(path) == 0 {
		return
	}
	r.commands++
	r.root.add(path, number)
	if misplaced(path) {
		r.fault(number, nil, "the file as it is on the router, /config/config.boot",
			"%s is not a valid path for a tunnel setting", imported.Quote(strings.Join(path, " ")))
	}
}

// withoutChangeMark removes the "+" or ">" that configuration mode puts before an uncommitted setting.
// A "-" marks an uncommitted deletion, and gives a fault.
func (r *reader) withoutChangeMark(line string, number int) string {
	mayHaveMark := len(line) >= 2 && (line[1] == ' ' || line[1] == '\t')
	if !mayHaveMark {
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

// statement is either the words up to the next brace or the end of the line, or a closing brace.
type statement struct {
	words []string
	open  bool // an opening brace follows
	end   bool // the statement is a closing brace
}

// statements splits a line into statements. A quoted value may span lines, so while a quote is open, statements appends up
// to maxWrapped further lines. The second result says why the line cannot be split, or is empty.
func (r *reader) statements(line string, number int) ([]statement, string) {
	for end := number + maxWrapped; ; {
		found, problem := cutStatements(line)
		if problem != imported.OpenQuote || r.next >= min(end, len(r.lines)) {
			return found, problem
		}
		next, _ := r.nextLine()
		line += "\n" + next
	}
}

// cutStatements splits a text at the braces outside quotes. The second result says why it cannot, or is empty.
func cutStatements(line string) ([]statement, string) {
	var found []statement
	begin := 0     // where the current statement begins
	var quote byte // the quotation mark that is open, or 0
	// flush adds the statement that ends before line[end], and returns the problem with its words, if any.
	flush := func(end int, open bool) string {
		words, problem := imported.SplitWithoutComments(line[begin:end])
		if problem == "" && (len(words) > 0 || open) {
			found = append(found, statement{words: words, open: open})
		}
		return problem
	}
	for i := 0; i < len(line); i++ {
		switch c := line[i]; {
		case c == '\\' && quote != '\'': // a backslash escapes the next character, except between single quotes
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
