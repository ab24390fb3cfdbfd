// Package clitest has the tests that the programs of this module share. They check that the command reference is up to
// date, that the examples in the help texts are valid, and that no released command, flag or JSON field disappears.
package clitest

import (
	"encoding"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Released checks that a program still has every command and flag that file lists, because the scripts of users depend
// on them. For a release, set the environment variable UPDATE: Released then adds the new commands and flags to the file.
func Released(t *testing.T, root *cobra.Command, file string) {
	t.Helper()
	keepsLines(t, file, lines(root))
}

// ReleasedJSON checks that the JSON output of a program still has every field that file lists. The types of values define
// that output. Every field must keep its place and type, and must not become optional. UPDATE works as for Released.
func ReleasedJSON(t *testing.T, file string, values ...any) {
	t.Helper()
	current := make(map[string]bool)
	for _, v := range values {
		describeJSON(current, reflect.TypeOf(v).Name(), reflect.TypeOf(v))
	}
	keepsLines(t, file, slices.Collect(maps.Keys(current)))
}

// keepsLines checks that current has every line of a file. With UPDATE set, it adds the other lines of current to the
// file, which it creates if necessary.
func keepsLines(t *testing.T, file string, current []string) {
	t.Helper()
	update := os.Getenv("UPDATE") != ""
	text, err := os.ReadFile(file)
	willCreate := update && os.IsNotExist(err)
	if err != nil && !willCreate {
		t.Fatal(err)
	}
	released := strings.Split(strings.TrimSpace(string(text)), "\n")
	for _, line := range released {
		if line != "" && !slices.Contains(current, line) {
			t.Errorf("released and gone: %s", line)
		}
	}
	if !update {
		return
	}
	all := slices.DeleteFunc(slices.Concat(released, current), func(l string) bool { return l == "" })
	slices.Sort(all)
	all = slices.Compact(all)
	if err := os.WriteFile(file, []byte(strings.Join(all, "\n")+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
}

// lines returns a line for each command, alias and flag of a program, such as "meshd run" and "meshd run --config string".
func lines(c *cobra.Command) []string {
	path := c.CommandPath()
	out := []string{path}
	for _, a := range c.Aliases {
		out = append(out, path+" = "+a)
	}
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		line := path + " --" + f.Name + " " + f.Value.Type()
		out = append(out, line)
		if f.Shorthand != "" { // a line of its own, because a released flag may get a shorthand later
			out = append(out, line+" -"+f.Shorthand)
		}
	})
	for _, sub := range c.Commands() {
		out = append(out, lines(sub)...)
	}
	return out
}

// describeJSON adds a line for each value below path, such as "Status.peers[].path? string". In a line, [] marks a list,
// {} a map, and ? a field whose tag has an option such as omitempty.
func describeJSON(lines map[string]bool, path string, typ reflect.Type) {
	switch kind := typ.Kind(); {
	case kind == reflect.String || typ.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		lines[path+" string"] = true
	case kind == reflect.Bool:
		lines[path+" bool"] = true
	case kind == reflect.Pointer:
		describeJSON(lines, path, typ.Elem())
	case kind == reflect.Slice:
		describeJSON(lines, path+"[]", typ.Elem())
	case kind == reflect.Map:
		describeJSON(lines, path+"{}", typ.Elem())
	case kind == reflect.Struct:
		for _, f := range reflect.VisibleFields(typ) {
			name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
			if name == "" || name == "-" { // Only fields with a JSON name count. VisibleFields also lists promoted fields.
				continue
			}
			if options != "" {
				name += "?"
			}
			describeJSON(lines, path+"."+name, f.Type)
		}
	default:
		lines[path+" number"] = true
	}
}
