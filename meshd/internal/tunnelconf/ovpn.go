package tunnelconf

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
)

// ParseFile reads an OpenVPN configuration file: one option in each line, and inline files between <name> and </name>.
// It also reads the lines of a shell script that starts openvpn. The faults are the lines that could not be read.
func ParseFile(lines []string) (list []Option, faults inputerr.List) {
	p := &fileParser{lines: lines}
	list = p.options()
	return list, p.faults
}

// NameOfFile derives the name of a tunnel from the name of its file. The result is "router" if that gives no valid name.
func NameOfFile(file string) string {
	name := strings.TrimSuffix(filepath.Base(file), filepath.Ext(file))
	if !IsName(name) {
		return "router"
	}
	return name
}

// fileParser is the state of ParseFile.
type fileParser struct {
	lines  []string
	next   int // the index of the next line to read
	faults inputerr.List
}

// take returns the next line and its number.
func (p *fileParser) take() (string, int) {
	p.next++
	return p.lines[p.next-1], p.next
}

func (p *fileParser) fault(line int, fix, format string, args ...any) {
	p.faults = append(p.faults, inputerr.At(line, fmt.Sprintf(format, args...), fix))
}

// options parses all lines. A line of a shell script may have several options, each of which begins with "--".
func (p *fileParser) options() []Option {
	var list []Option
	for p.next = 0; p.next < len(p.lines); {
		line, number := p.take()
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' || line[0] == ';' {
			continue
		}
		if name, isBlock := strings.CutPrefix(line, "<"); isBlock {
			list = append(list, p.block(strings.TrimSuffix(name, ">"), number)...)
			continue
		}
		// Remove what a shell script has around the options: the command, and the backslash that continues the line.
		line = strings.TrimSpace(strings.TrimSuffix(strings.TrimPrefix(strings.TrimPrefix(line, "sudo "), "openvpn "), "\\"))
		options, problem := ParseArguments(withoutComment(line))
		if problem != "" {
			p.fault(number, "the whole line", "%s", problem)
		}
		for _, o := range options {
			o.Line, o.Source = number, o.Name
			list = append(list, o)
		}
	}
	return list
}

// withoutComment removes a comment that begins with ";". imported.Split removes a comment that begins with "#".
func withoutComment(line string) string {
	line, _, _ = strings.Cut(line, " ;")
	return line
}

// block reads the lines up to </name>. number is the line of <name>. For a <connection> block, it returns the options in
// the block. Any other block is an inline file, and gives one option.
func (p *fileParser) block(name string, number int) []Option {
	begin := p.next
	for p.next < len(p.lines) {
		line, _ := p.take()
		if strings.TrimSpace(line) != "</"+name+">" {
			continue
		}
		inner := p.lines[begin : p.next-1]
		if name != "connection" {
			return []Option{{Name: name, Inline: strings.Join(inner, "\n") + "\n", Line: number, Source: "<" + name + ">"}}
		}
		// ParseFile numbers the inner lines from 1, so add the number of lines before them.
		list, faults := ParseFile(inner)
		for i := range list {
			list[i].Line += begin
		}
		for _, f := range faults {
			p.fault(f.Line+begin, f.Fix, "%s", f.Problem)
		}
		return list
	}
	p.fault(number, "the whole file", "<%s> has no </%s>", name, name)
	return nil
}

// IsFile reports whether a text is an OpenVPN configuration file: some line begins with an option that is typical of such
// a file, or with the command openvpn.
func IsFile(lines []string) bool {
	for _, line := range lines {
		word, _, _ := strings.Cut(strings.TrimLeft(strings.TrimSpace(line), "-"), " ")
		switch word {
		case "dev", "dev-type", "remote", "secret", "ifconfig", "tls-client", "tls-server", "client", "proto", "openvpn":
			return true
		}
	}
	return false
}
