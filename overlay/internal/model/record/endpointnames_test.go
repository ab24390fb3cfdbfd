package record

import (
	"bytes"
	"slices"
	"strings"
	"testing"
)

func TestMalformedEndpointNamesAreIgnored(t *testing.T) {
	for field, want := range map[string][]string{
		"":                              nil,
		"a.example:1":                   {"a.example:1"},
		"a:1 b:2 c:3 d:4":               {"a:1", "b:2", "c:3", "d:4"},
		"a:1 b:2 c:3 d:4 e:5":           nil,
		"a:1  b:2":                      nil,
		"a:1 b\x1b[2J:2":                nil,
		strings.Repeat("a", 300) + ":1": nil,
	} {
		if got := decodeEndpointNames([]byte(field)); !slices.Equal(got, want) {
			t.Errorf("%q decodes to %q, want %q", field, got, want)
		}
	}
}

func FuzzEndpointNames(f *testing.F) {
	f.Add([]byte("gw.example.org:17946 gw.example.net:1"))
	f.Fuzz(func(t *testing.T, b []byte) {
		names := decodeEndpointNames(b)
		if len(names) > MaxEndpointNames || (names != nil && !bytes.Equal(encodeEndpointNames(names), b)) {
			t.Errorf("%q decodes to %q", b, names)
		}
	})
}
