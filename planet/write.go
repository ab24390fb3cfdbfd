package planet

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Text is the file, with a line for each site and for each change.
func (p *Planet) Text() []byte {
	parts := []string{fmt.Sprintf(`"version": %d`, Version)}
	if p.Note != "" {
		parts = append(parts, field("note", p.Note))
	}
	if p.Duration != 0 {
		parts = append(parts, field("duration", p.Duration.String()))
	}
	if p.Stretch != 0 {
		parts = append(parts, fmt.Sprintf(`"stretch": %v`, p.Stretch))
	}
	parts = append(parts, lines("sites", p.Sites, Site.fields))
	if len(p.Changes) > 0 {
		parts = append(parts, lines("links", p.Changes, Change.fields))
	}
	return []byte("{\n  " + strings.Join(parts, ",\n  ") + "\n}\n")
}

func field(key, value string) string {
	quoted, _ := json.Marshal(value) // any string can be
	return fmt.Sprintf("%q: %s", key, quoted)
}

func lines[T any](key string, list []T, fields func(T) []string) string {
	out := make([]string, len(list))
	for i, v := range list {
		out[i] = "    {" + strings.Join(fields(v), ", ") + "}"
	}
	return fmt.Sprintf("%q: [\n%s\n  ]", key, strings.Join(out, ",\n"))
}

func (s Site) fields() []string {
	out := []string{field("name", s.Name)}
	if s.Place != nil {
		out = append(out, fmt.Sprintf(`"latitude": %v, "longitude": %v`, s.Place.Latitude, s.Place.Longitude))
	}
	return out
}

func (c Change) fields() (out []string) {
	if c.At != 0 {
		out = append(out, field("at", c.At.String()))
	}
	out = append(out, field("from", c.From), field("to", c.To))
	if c.OneWay {
		out = append(out, `"oneWay": true`)
	}
	for _, p := range properties {
		if value := p.get(c.Link); value != "" {
			out = append(out, field(p.Name, value))
		}
	}
	return out
}

// Save replaces a file atomically, and only with content that Load accepts.
func (p *Planet) Save(name string) error {
	text := p.Text()
	if _, err := Parse(name, text); err != nil {
		return fmt.Errorf("not written: %w", err)
	}
	if info, err := os.Lstat(name); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is no regular file: want the name of one", name)
	}
	f, err := os.CreateTemp(filepath.Dir(name), "."+filepath.Base(name)+".*")
	if err != nil {
		return fmt.Errorf("write %s: %w", name, errors.Unwrap(err))
	}
	_, err = f.Write(text)
	if err = errors.Join(err, f.Chmod(0o644), f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}
