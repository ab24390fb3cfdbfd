package yamldoc

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// WantPrefix describes a valid IP prefix, for the advice in a Fault.
const WantPrefix = "a prefix, such as 192.168.10.0/24 or 2001:db8:10::/64"

// Parsed returns a Read function for a single value that parse accepts. That function stores a valid value in *out.
// For any other value, it notes a fault in r and leaves *out unchanged. The other functions in this file that return a
// Read work in the same way.
func Parsed[T any](r *Reader, out *T, want string, parse func(text string) (T, error)) Read {
	return func(n *yaml.Node, field string) {
		text, ok := r.Scalar(n, field, want)
		if !ok {
			return
		}
		v, err := parse(text)
		if err != nil {
			r.Fault(field, Quote(text), want)
			return
		}
		*out = v
	}
}

// Matched reads text that ok accepts.
func (r *Reader) Matched(out *string, want string, ok func(text string) bool) Read {
	return Parsed(r, out, want, func(text string) (string, error) {
		if !ok(text) {
			return "", strconv.ErrSyntax
		}
		return text, nil
	})
}

// Choice reads one of a few values by their names. The fault for a misspelt name suggests the nearest name.
func Choice[T any](r *Reader, out *T, name func(T) string, values ...T) Read {
	names := make([]string, len(values))
	for i, v := range values {
		names[i] = name(v)
	}
	want := textfmt.Enumerate(names, "or")
	return func(n *yaml.Node, field string) {
		r.recordWords(n, names)
		text, ok := r.text(n, field, want)
		if !ok {
			return
		}
		i := slices.Index(names, text)
		if i < 0 {
			r.Fault(field, Quote(text), r.suggest(text, names, want))
			return
		}
		*out = values[i]
	}
}

// Word reads one of a few words.
func Word[T ~string](r *Reader, out *T, words ...T) Read {
	return Choice(r, out, func(w T) string { return string(w) }, words...)
}

// Bool reads true or false.
func (r *Reader) Bool(out *bool) Read { return Choice(r, out, strconv.FormatBool, true, false) }

// Number reads a whole number.
func Number[T int | uint16](r *Reader, out *T, low, high int) Read {
	want := fmt.Sprintf("a number from %d to %d", low, high)
	return func(n *yaml.Node, field string) {
		if r.isRecording(n, yaml.ScalarNode) {
			r.recording.scalar = numberSchema(want, low, high)
		}
		text, ok := r.text(n, field, want)
		if !ok {
			return
		}
		v, err := strconv.Atoi(text)
		if err != nil || v < low || v > high {
			r.Fault(field, Short(text), want)
			return
		}
		*out = T(v)
	}
}

// Path reads the path of a file. A relative path is resolved against the directory of the YAML file.
func (r *Reader) Path(out *string) Read {
	var text string
	read := r.Matched(&text, "the path of a file", func(text string) bool { return !strings.ContainsRune(text, 0) })
	return func(n *yaml.Node, field string) {
		text = ""
		read(n, field)
		switch {
		case text == "": // read has noted a fault
			return
		case filepath.IsAbs(text):
			*out = filepath.Clean(text)
		default:
			*out = filepath.Join(filepath.Dir(r.File), text)
		}
		r.Paths = append(r.Paths, *out)
	}
}

// Prefix reads a prefix without host bits. For any other value, it notes a fault and returns false.
func (r *Reader) Prefix(n *yaml.Node, field string) (netip.Prefix, bool) {
	text, ok := r.Scalar(n, field, WantPrefix)
	if !ok {
		return netip.Prefix{}, false
	}
	prefix, err := netip.ParsePrefix(text)
	addr, addrErr := netip.ParseAddr(text)
	switch {
	case err != nil && addrErr == nil: // the text is a bare address
		r.Fault(field, Short(text)+" has no length", netip.PrefixFrom(addr.WithZone(""), addr.BitLen()).String()+" for one host, or the prefix of its LAN")
	case err != nil:
		r.Fault(field, Quote(text), WantPrefix)
	case prefix.Addr().Is4In6():
		r.Fault(field, text+" is an IPv4 address in IPv6 form", "the IPv4 prefix")
	case prefix != prefix.Masked():
		r.Fault(field, text+" has host bits", prefix.Masked().String())
	default:
		return prefix, true
	}
	return netip.Prefix{}, false
}
