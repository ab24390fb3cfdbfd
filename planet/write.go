package planet

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

// Text returns the planet in its file format, with a line for each site and for each change.
func (p *Planet) Text() []byte {
	b := new(bytes.Buffer)
	b.Grow(usualLine * (len(p.Sites) + len(p.Changes)))
	fmt.Fprintf(b, "{\n  \"version\": %d", Version)
	const next = ",\n  "
	if p.Note != "" {
		writeField(b, next, "note", p.Note)
	}
	if p.Duration != 0 {
		writeField(b, next, "duration", p.Duration.String())
	}
	if p.Stretch != 0 {
		fmt.Fprintf(b, next+`"stretch": %v`, p.Stretch)
	}
	writeList(b, "sites", p.Sites, (*Site).write)
	if len(p.Changes) > 0 {
		writeList(b, "links", p.Changes, (*Change).write)
	}
	b.WriteString("\n}\n")
	return b.Bytes()
}

// usualLine is the length of a link with a delay, in bytes.
const usualLine = 80

// writeField writes the separator before, and then a JSON member with a string value. It calls the JSON encoder only for
// a value that may need escapes.
func writeField(b *bytes.Buffer, before, key, value string) {
	b.WriteString(before)
	b.WriteByte('"')
	b.WriteString(key)
	b.WriteString(`": `)
	if strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r > '~' || r == '"' || r == '\\' }) {
		quoted, _ := json.Marshal(value) // every string has an encoding
		b.Write(quoted)
		return
	}
	b.WriteByte('"')
	b.WriteString(value)
	b.WriteByte('"')
}

// writeList writes a top-level member whose value is a list of objects, with one object on each line.
func writeList[T any](b *bytes.Buffer, key string, list []T, write func(*T, *bytes.Buffer)) {
	fmt.Fprintf(b, ",\n  %q: [\n", key)
	for i := range list {
		if i > 0 {
			b.WriteString(",\n")
		}
		b.WriteString("    {")
		write(&list[i], b)
		b.WriteByte('}')
	}
	b.WriteString("\n  ]")
}

func (s *Site) write(b *bytes.Buffer) {
	writeField(b, "", "name", s.Name)
	if s.Place != nil {
		fmt.Fprintf(b, `, "latitude": %v, "longitude": %v`, s.Place.Latitude, s.Place.Longitude)
	}
	if s.Upload > 0 {
		writeField(b, ", ", "upload", FormatRate(s.Upload))
	}
	if s.Download > 0 {
		writeField(b, ", ", "download", FormatRate(s.Download))
	}
}

func (c *Change) write(b *bytes.Buffer) {
	if c.At != 0 {
		writeField(b, "", "at", c.At.String())
		b.WriteString(", ")
	}
	writeField(b, "", "from", c.From)
	writeField(b, ", ", "to", c.To)
	if c.OneWay {
		b.WriteString(`, "oneWay": true`)
	}
	for i := range properties {
		if value := properties[i].get(&c.Link); value != "" {
			writeField(b, ", ", properties[i].Name, value)
		}
	}
}

// Save replaces a file atomically, and only with content that Load accepts.
func (p *Planet) Save(name string) error {
	text := p.Text()
	if _, err := Parse(name, text); err != nil {
		return fmt.Errorf("not written: %w", err)
	}
	if info, err := os.Lstat(name); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file; choose another name", name)
	}
	return atomicfile.Write(name, text, 0o644)
}
