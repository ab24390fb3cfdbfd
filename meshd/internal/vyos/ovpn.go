package vyos

import (
	"path/filepath"
	"strings"
)

// fileOptions reads the file of an openvpn: a line has one option, and files may
// stand in it between <name> and </name>. Lines of a script that starts openvpn
// are read as well.
func (im *importer) fileOptions() []setting {
	var list []setting
	for im.next = 0; im.next < len(im.lines); {
		line, number := im.take()
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' || line[0] == ';' {
			continue
		}
		if name, isBlock := strings.CutPrefix(line, "<"); isBlock {
			list = append(list, im.block(strings.TrimSuffix(name, ">"), number)...)
			continue
		}
		line = strings.TrimSpace(strings.TrimSuffix(strings.TrimPrefix(strings.TrimPrefix(line, "sudo "), "openvpn "), "\\"))
		options, problem := rawOptions(withoutComment(line))
		if problem != "" {
			im.fault(number, nil, "the whole line", "%s", problem)
		}
		for _, o := range options {
			o.line, o.source = number, o.name
			list = append(list, o)
		}
	}
	return list
}

// withoutComment cuts at a semicolon that begins a word; split does so at "#".
func withoutComment(line string) string {
	line, _, _ = strings.Cut(line, " ;")
	return line
}

// block reads the lines up to </name>. A connection has options in it, and
// everything else is the text of a file.
func (im *importer) block(name string, number int) []setting {
	begin := im.next
	for im.next < len(im.lines) {
		line, _ := im.take()
		if strings.TrimSpace(line) != "</"+name+">" {
			continue
		}
		inner := im.lines[begin : im.next-1]
		if name != "connection" {
			return []setting{{name: name, inline: strings.Join(inner, "\n") + "\n", line: number, source: "<" + name + ">"}}
		}
		sub := &importer{reader: &reader{lines: inner}, out: im.out}
		list := sub.fileOptions()
		for i := range list {
			list[i].line += begin
		}
		for _, f := range sub.faults {
			im.fault(f.line+begin, nil, f.fix, "%s", f.text)
		}
		return list
	}
	im.fault(number, nil, "the whole file", "<%s> has no </%s>", name, name)
	return nil
}

// isOptions reports whether a text is the file of an openvpn: some line of it
// begins with an option that every such file has.
func isOptions(lines []string) bool {
	for _, line := range lines {
		word, _, _ := strings.Cut(strings.TrimLeft(strings.TrimSpace(line), "-"), " ")
		switch word {
		case "dev", "dev-type", "remote", "secret", "ifconfig", "tls-client", "tls-server", "client", "proto", "openvpn":
			return true
		}
	}
	return false
}

// optionFile reads the tunnel of such a file.
func (im *importer) optionFile() {
	name := strings.TrimSuffix(filepath.Base(im.options.File), filepath.Ext(im.options.File))
	if !isName(name) {
		name = "router"
	}
	e := &entry{im: im, iface: name, name: name}
	for _, s := range im.fileOptions() {
		e.option(s)
	}
	broken := im.reportFaults(name)
	if e.finish() && !broken {
		im.entries = append(im.entries, e)
		im.out.Tunnels = append(im.out.Tunnels, name)
	}
}
