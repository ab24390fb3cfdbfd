package inputerr

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
)

// JSON rewords an error of package json in the terms of the input, because that package names Go types, and changes its
// texts between versions of Go. Any other error, and nil, is returned as it is.
func JSON(err error) error {
	if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		if mismatch.Field == "" {
			return fmt.Errorf("JSON %s; want %s", mismatch.Value, jsonKind(mismatch.Type))
		}
		return fmt.Errorf("%s: JSON %s; want %s", mismatch.Field, mismatch.Value, jsonKind(mismatch.Type))
	}
	_, malformed := errors.AsType[*json.SyntaxError](err)
	if malformed || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("not valid JSON: %w", err)
	}
	return err
}

// jsonKind names the kind of JSON value that decodes into t.
func jsonKind(t reflect.Type) string {
	switch kind := t.Kind(); {
	case reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()), kind == reflect.String:
		return "a string"
	case kind == reflect.Pointer:
		return jsonKind(t.Elem())
	case kind == reflect.Struct, kind == reflect.Map:
		return "an object"
	case kind == reflect.Slice, kind == reflect.Array:
		return "a list"
	case kind == reflect.Bool:
		return "true or false"
	}
	return "a number that fits " + t.Kind().String()
}
