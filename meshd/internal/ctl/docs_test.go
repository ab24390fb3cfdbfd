package ctl

import (
	"encoding"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func readReference(t *testing.T) string {
	t.Helper()
	b, err := os.ReadFile("../../../docs/reference/control-socket.md")
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestReferenceListsExactlyTheRoutes(t *testing.T) {
	served := Patterns()
	var documented []string
	for _, m := range regexp.MustCompile("(?m)^\\| `([A-Z]+ /[^`]+)` \\|").FindAllStringSubmatch(readReference(t), -1) {
		documented = append(documented, m[1])
	}
	slices.Sort(served)
	slices.Sort(documented)
	if diff := cmp.Diff(served, documented); diff != "" {
		t.Errorf("docs/reference/control-socket.md (-served +documented):\n%s", diff)
	}
}

// Every JSON object that the client sends or receives, and so every --json output, must
// have all of its fields in one section of the page.
func TestReferenceListsEveryField(t *testing.T) {
	objects := make(map[reflect.Type][]string)
	for method := range reflect.TypeFor[*Client]().Methods() {
		collectObjects(method.Type, objects)
	}
	for _, call := range calls {
		collectObjects(reflect.TypeOf(call), objects)
	}
	for _, typ := range []reflect.Type{reflect.TypeFor[core.PeerStatus](), reflect.TypeFor[core.Event](), reflect.TypeFor[FlowTest]()} {
		if len(objects[typ]) == 0 {
			t.Errorf("the search for JSON objects missed %v", typ)
		}
	}

	sections := strings.Split(readReference(t), "\n#")
	for typ, fields := range objects {
		fewest := fields
		for _, section := range sections {
			missing := slices.DeleteFunc(slices.Clone(fields), func(f string) bool { return strings.Contains(section, "`"+f+"`") })
			if len(missing) < len(fewest) {
				fewest = missing
			}
		}
		if len(fewest) > 0 {
			t.Errorf("docs/reference/control-socket.md lacks the fields %q of %v", fewest, typ)
		}
	}
}

// collectObjects adds the JSON field names of every struct that typ refers to.
func collectObjects(typ reflect.Type, objects map[reflect.Type][]string) {
	if _, seen := objects[typ]; seen || typ == reflect.TypeFor[Client]() || typ.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return
	}
	switch typ.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		if typ != reflect.TypeFor[*Server]() {
			collectObjects(typ.Elem(), objects)
		}
	case reflect.Func:
		for _, part := range slices.Concat(slices.Collect(typ.Ins()), slices.Collect(typ.Outs())) {
			collectObjects(part, objects)
		}
	case reflect.Struct:
		objects[typ] = nil
		for _, f := range reflect.VisibleFields(typ) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			switch {
			case f.Type.Kind() == reflect.Func: // of a Call
				collectObjects(f.Type, objects)
			case f.IsExported() && !f.Anonymous && name != "-":
				if name == "" {
					name = f.Name
				}
				objects[typ] = append(objects[typ], name)
				collectObjects(f.Type, objects)
			}
		}
	}
}
