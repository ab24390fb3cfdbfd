package local

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// decode converts an object to a type of the schema (schema_linux.go). Those types have only the Kubernetes fields that the
// back end supports, so decode refuses every other field.
//
// The error has the path of each field that the type lacks, and of each value that does not fit. That is why decode first
// walks the JSON itself: package json would name only the first field, without its path, and would ignore case.
func decode[T any](o manifest.Object) (decoded T, _ error) {
	text, err := json.Marshal(o)
	if err != nil {
		return decoded, err
	}
	if problems := checkValue(text, reflect.TypeFor[T](), ""); len(problems) > 0 {
		return decoded, errors.New(textfmt.Abbreviate(problems, 10, "; ", "; "))
	}
	err = json.Unmarshal(text, &decoded)
	return decoded, err
}

// checkValue returns a message for each part of a JSON value that does not fit a type. at is the path of the value.
func checkValue(text json.RawMessage, t reflect.Type, at string) (problems []string) {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	value := reflect.New(t).Interface()
	_, custom := value.(json.Unmarshaler) // such a type checks its whole value itself
	switch {
	case !custom && t.Kind() == reflect.Struct:
		return checkFields(text, t, at)
	case !custom && t.Kind() == reflect.Slice:
		var items []json.RawMessage
		if json.Unmarshal(text, &items) != nil {
			return []string{at + ": want a list"}
		}
		for i, item := range items {
			// A name identifies a container better than its index, because the added container planet-wait shifts the indexes.
			var named struct{ Name string }
			_ = json.Unmarshal(item, &named) // not every item has a name
			problems = append(problems, checkValue(item, t.Elem(), fmt.Sprintf("%s[%.63s]", at, cmp.Or(named.Name, strconv.Itoa(i))))...)
		}
		return problems
	}
	err := json.Unmarshal(text, value)
	if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return []string{fmt.Sprintf("%s: %s; want %s", at, mismatch.Value, mismatch.Type.Kind())}
	} else if err != nil {
		return []string{at + ": " + err.Error()}
	}
	return nil
}

// checkFields is checkValue for a struct. The key of a field is the name in its tag json, or else the field's name with
// a lower-case first letter. The tag oneOf lists the values that the back end supports.
func checkFields(text json.RawMessage, t reflect.Type, at string) (problems []string) {
	var values map[string]json.RawMessage
	if json.Unmarshal(text, &values) != nil {
		return []string{at + ": want keys and values"}
	}
	fields := map[string]reflect.StructField{}
	for _, f := range reflect.VisibleFields(t) {
		if f.IsExported() {
			key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			fields[cmp.Or(key, strings.ToLower(f.Name[:1])+f.Name[1:])] = f
		}
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		f, known := fields[key]
		where := strings.TrimPrefix(at+"."+key, ".")
		allowed := strings.Fields(f.Tag.Get("oneOf"))
		switch word := strings.Trim(string(values[key]), `"`); {
		case string(values[key]) == "null": // the same as a missing key
		case !known:
			problems = append(problems, unsupported(where).Error())
		case len(allowed) > 0 && word != "" && !slices.Contains(allowed, word):
			problems = append(problems, fmt.Sprintf("%s: %.40q; the local back end supports %s", where, word, textfmt.Enumerate(allowed, "or")))
		default:
			problems = append(problems, checkValue(values[key], f.Type, where)...)
		}
	}
	return problems
}

func unsupported(what string) error {
	return errors.New("the local back end does not support " + what)
}
