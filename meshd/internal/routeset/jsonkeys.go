package routeset

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
)

// encoding/json ignores an unknown key, and takes the last value of a duplicate key. A typing error in a set would thus
// drop routes silently. So Parse first checks the keys with the functions in this file, which walk the JSON tokens.

// knownKeys are the valid keys of a JSON object, by its depth: 0 is the set, and 1 is a LAN route.
var knownKeys = [][]string{{"announce", "lan"}, {"prefix", "via"}}

// checkKeys refuses input that encoding/json would accept: unknown keys, keys in another case, and duplicate keys.
// It also refuses data after the object.
func checkKeys(b []byte) error {
	dec := json.NewDecoder(bytes.NewReader(b))
	if t, err := dec.Token(); err != nil || t != json.Delim('{') {
		return errors.New(`want an object: {"announce": […], "lan": […]}`)
	}
	if err := checkObject(dec, 0); err != nil {
		return err
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return errors.New("trailing data after the object")
	}
	return nil
}

// checkObject checks the keys and values of an object whose opening brace has been read, and reads the closing brace.
func checkObject(dec *json.Decoder, depth int) error {
	seen := make(map[string]bool)
	for dec.More() {
		t, err := dec.Token()
		if err != nil {
			return err
		}
		key, _ := t.(string)
		switch {
		case depth >= len(knownKeys) || !slices.Contains(knownKeys[depth], key):
			return fmt.Errorf("unknown key %q", key)
		case seen[key]:
			return fmt.Errorf("key %q appears twice", key)
		}
		seen[key] = true
		if err := checkValue(dec, depth+1); err != nil {
			return err
		}
	}
	_, err := dec.Token()
	return err
}

// checkValue reads one value, and checks the objects in it. depth is the depth of those objects.
func checkValue(dec *json.Decoder, depth int) error {
	t, err := dec.Token()
	switch {
	case err != nil:
		return err
	case t == json.Delim('{'):
		return checkObject(dec, depth)
	case t != json.Delim('['): // a scalar
		return nil
	}
	for dec.More() {
		if err := checkElement(dec, depth); err != nil {
			return err
		}
	}
	_, err = dec.Token() // the closing bracket
	return err
}

// checkElement reads an element of a list; lists hold no lists.
func checkElement(dec *json.Decoder, depth int) error {
	t, err := dec.Token()
	switch {
	case err != nil:
		return err
	case t == json.Delim('{'):
		return checkObject(dec, depth)
	case t == json.Delim('['):
		return errors.New("a list within a list")
	}
	return nil
}
