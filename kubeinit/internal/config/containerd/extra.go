package containerd

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pelletier/go-toml/v2"
)

// table is a decoded TOML table. Its values are not interpreted; containerd says what is wrong with them.
type table = map[string]any

// CheckSyntax refuses a Config.ExtraTOML that is not TOML.
func CheckSyntax(extra string) error {
	_, err := parseExtra(extra)
	return err
}

// parseExtra decodes Config.ExtraTOML.
func parseExtra(text string) (table, error) {
	var extra table
	err := toml.Unmarshal([]byte(text), &extra)
	if e, ok := errors.AsType[*toml.DecodeError](err); ok {
		line, _ := e.Position()
		return nil, fmt.Errorf("extraToml:%d: %w", line, err)
	}
	if err != nil {
		return nil, fmt.Errorf("extraToml: %w", err)
	}
	return extra, nil
}

// merge returns one table with the keys of kubeinit's own document and of extra. It refuses a value that both set.
func merge(own string, extra table) (table, error) {
	var all table
	if err := toml.Unmarshal([]byte(own), &all); err != nil {
		return nil, err
	}
	return all, mergeTable(all, extra, "")
}

// mergeTable adds the keys of from to into, recursively. prefix is the path of both tables, for error messages.
func mergeTable(into, from table, prefix string) error {
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(from)) {
		own, isTable := into[key].(table)
		extra, extraIsTable := from[key].(table)
		switch {
		case into[key] == nil:
			into[key] = from[key]
		case isTable && extraIsTable:
			errs = append(errs, mergeTable(own, extra, prefix+key+"."))
		default:
			errs = append(errs, fmt.Errorf("extraToml: %s: kubeinit sets this itself", prefix+key))
		}
	}
	return errors.Join(errs...)
}
