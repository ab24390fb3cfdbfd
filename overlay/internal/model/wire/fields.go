// Package wire is the canonical encoding of everything that is signed, and the framing of messages on streams
// (docs/dev/protocol.md, sections 1, 2 and 4).
//
// An object is a header, a body and signatures; see Encode and Decode. The body is a sequence of numbered fields, each
// tag u16 ‖ length u16 ‖ value; see Writer and Reader. A decoder refuses an object with an unknown critical field, and
// ignores other unknown fields.
//
// The encoding is canonical: a value has exactly one encoding, and so one hash. Fields are in ascending order, and
// a zero or empty value is left out. A decoder refuses any other form.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"
)

// critical is the bit of a tag that marks a critical field. The other bits are the number of the field
// (docs/dev/protocol.md, section 1).
const critical = 0x8000

// fieldHeaderLen is the length of the tag and the length that precede each value.
const fieldHeaderLen = 4

// ErrFormat is wrapped by every error of a decoder.
var ErrFormat = errors.New("malformed")

func malformed(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrFormat, fmt.Sprintf(format, args...))
}

// Writer builds the body of an object, field by field in ascending order. A
// zero or empty value leaves its field out. The zero value is ready.
type Writer struct {
	b    []byte
	last uint16 // the number of the last field that was added
	err  error  // the first error; no field is added after an error
}

// Field adds a critical field; an empty value is left out.
func (w *Writer) Field(number uint16, value []byte) { w.add(number, number|critical, value) }

// Optional adds a field that readers may ignore; an empty value is left out.
func (w *Writer) Optional(number uint16, value []byte) { w.add(number, number, value) }

func (w *Writer) add(number, tag uint16, value []byte) {
	switch {
	case len(value) == 0 || w.err != nil:
		return
	case number <= w.last:
		w.err = fmt.Errorf("field %d after field %d", number, w.last)
		return
	case len(value) > 0xffff:
		w.err = fmt.Errorf("field %d has %d bytes, want at most 65535", number, len(value))
		return
	}
	w.last = number
	w.b = binary.BigEndian.AppendUint16(w.b, tag)
	w.b = binary.BigEndian.AppendUint16(w.b, uint16(len(value)))
	w.b = append(w.b, value...)
}

// Uint8 adds a number; zero is left out.
func (w *Writer) Uint8(number uint16, v uint8) {
	if v != 0 {
		w.Field(number, []byte{v})
	}
}

// Uint32 adds a number; zero is left out.
func (w *Writer) Uint32(number uint16, v uint32) {
	if v != 0 {
		w.Field(number, binary.BigEndian.AppendUint32(nil, v))
	}
}

// Uint64 adds a number; zero is left out.
func (w *Writer) Uint64(number uint16, v uint64) {
	if v != 0 {
		w.Field(number, binary.BigEndian.AppendUint64(nil, v))
	}
}

// Time adds a time in whole seconds since 1970; the zero time is left out.
func (w *Writer) Time(number uint16, t time.Time) {
	if !t.IsZero() {
		w.Uint64(number, uint64(max(t.Unix(), 0)))
	}
}

// Name adds a name, which must be well formed unless it is empty.
func (w *Writer) Name(number uint16, name string) {
	if name == "" {
		return
	}
	if err := CheckName(name); err != nil && w.err == nil {
		w.err = err
		return
	}
	w.Field(number, []byte(name))
}

// Bytes returns the body, and the first error that occurred while fields were added.
func (w *Writer) Bytes() ([]byte, error) { return w.b, w.err }

// Reader decodes the fields of a body. Ask for every field that you know, and then call Close, which refuses the
// critical fields that were not asked for.
//
// The methods return the zero value for an absent field. They return no errors: the Reader records the first error,
// and Close returns that error. Returned slices point into the body.
type Reader struct {
	fields []field
	err    error
}

type field struct {
	tag   uint16
	value []byte
	taken bool // the caller has asked for the field, so the field is not unknown
}

// NewReader splits a body into its fields.
func NewReader(body []byte) *Reader {
	r := new(Reader)
	last := 0
	for len(body) > 0 {
		if len(body) < fieldHeaderLen {
			r.fail("field header of %d bytes", len(body))
			return r
		}
		tag := binary.BigEndian.Uint16(body)
		n := int(binary.BigEndian.Uint16(body[2:]))
		rest := body[fieldHeaderLen:]
		number := int(tag &^ critical)
		switch {
		case number <= last:
			r.fail("field %d after field %d", number, last)
			return r
		case n == 0:
			r.fail("field %d is empty", number)
			return r
		case n > len(rest):
			r.fail("field %d has %d bytes, %d are left", number, n, len(rest))
			return r
		}
		last = number
		r.fields = append(r.fields, field{tag: tag, value: rest[:n:n]})
		body = rest[n:]
	}
	return r
}

func (r *Reader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = malformed(format, args...)
	}
}

// Fail makes Close return err, unless an earlier error is recorded. A nil err has no effect.
func (r *Reader) Fail(err error) {
	if r.err == nil && err != nil {
		r.err = err
	}
}

// take returns the value of the field with this tag, or nil if the field is absent, and marks the field as known.
// A field with the same number and another critical bit is an error.
func (r *Reader) take(tag uint16) []byte {
	for i := range r.fields {
		f := &r.fields[i]
		if f.tag&^critical == tag&^critical {
			if f.tag != tag {
				r.fail("field %d has the wrong critical bit", tag&^critical)
				return nil
			}
			f.taken = true
			return f.value
		}
	}
	return nil
}

// Field returns a critical field, nil if it is not there.
func (r *Reader) Field(number uint16) []byte { return r.take(number | critical) }

// Optional returns a field that is not critical, nil if it is not there.
func (r *Reader) Optional(number uint16) []byte { return r.take(number) }

// Required returns a critical field that must be there.
func (r *Reader) Required(number uint16) []byte {
	v := r.Field(number)
	if v == nil {
		r.fail("field %d is missing", number)
	}
	return v
}

// Fixed copies a critical field into out; it must have exactly that length.
// It reports whether the field is there.
func (r *Reader) Fixed(number uint16, out []byte) bool { return r.fixed(number, out, r.Field(number)) }

// NonZero is like Fixed, for a field that writers leave out if all its bytes are zero. A value of all zeros is an error.
func (r *Reader) NonZero(number uint16, out []byte) bool {
	return r.nonZero(number, out, r.Field(number))
}

// OptionalNonZero is NonZero for a field that is not critical.
func (r *Reader) OptionalNonZero(number uint16, out []byte) bool {
	return r.nonZero(number, out, r.Optional(number))
}

func (r *Reader) nonZero(number uint16, out, v []byte) bool {
	ok := r.fixed(number, out, v)
	if ok && strings.Trim(string(v), "\x00") == "" {
		r.fail("field %d is present and zero", number)
	}
	return ok
}

// RequiredFixed is Fixed for a field that must be there.
func (r *Reader) RequiredFixed(number uint16, out []byte) {
	if !r.Fixed(number, out) {
		r.fail("field %d is missing", number)
	}
}

// fixed copies v, the value of a field, into out. It reports false if the field is absent, or has another length than out.
func (r *Reader) fixed(number uint16, out, v []byte) bool {
	if v == nil {
		return false
	}
	if len(v) != len(out) {
		r.fail("field %d has %d bytes, want %d", number, len(v), len(out))
		return false
	}
	copy(out, v)
	return true
}

// Uint8 returns a number that is zero where the field is left out.
func (r *Reader) Uint8(number uint16) uint8 { return uint8(r.readUint(number, 1)) }

// Uint32 returns a number that is zero where the field is left out.
func (r *Reader) Uint32(number uint16) uint32 { return uint32(r.readUint(number, 4)) }

// Uint64 returns a number that is zero where the field is left out.
func (r *Reader) Uint64(number uint16) uint64 { return r.readUint(number, 8) }

// readUint reads a critical field as a big-endian integer of size bytes. It returns 0 if the field is absent.
func (r *Reader) readUint(number uint16, size int) uint64 {
	var b [8]byte
	if !r.Fixed(number, b[8-size:]) {
		return 0
	}
	v := binary.BigEndian.Uint64(b[:])
	if v == 0 {
		r.fail("field %d is present and zero", number)
	}
	return v
}

// maxTime bounds times to the year 9999, so that arithmetic cannot overflow.
const maxTime = 253402300799

// Time returns a time that must be there.
func (r *Reader) Time(number uint16) time.Time {
	v := r.Uint64(number)
	if v == 0 || v > maxTime {
		r.fail("field %d is not a time", number)
		return time.Time{}
	}
	return time.Unix(int64(v), 0).UTC()
}

// Name returns a name, empty where the field is left out.
func (r *Reader) Name(number uint16) string {
	v := r.Field(number)
	if v == nil {
		return ""
	}
	r.Fail(CheckName(string(v)))
	return string(v)
}

// RequiredName returns a name that must be there.
func (r *Reader) RequiredName(number uint16) string {
	name := r.Name(number)
	if name == "" {
		r.fail("field %d is missing", number)
	}
	return name
}

// Close returns the first error. A critical field that the caller has not asked for is unknown, which is an error too.
func (r *Reader) Close() error {
	for _, f := range r.fields {
		if f.tag&critical != 0 && !f.taken {
			r.fail("unknown critical field %d", f.tag&^critical)
		}
	}
	return r.err
}

// maxName is the maximum length of a DNS label (RFC 1035, section 2.3.4). The limit applies to whole names, so that
// a name fits everywhere.
const maxName = 63

// CheckName returns an error unless name is well formed: at most 63 bytes of labels that are joined by single dots.
// A label consists of a–z, 0–9 and hyphens, and begins and ends with a letter or digit.
func CheckName(name string) error {
	if name == "" || len(name) > maxName {
		return malformed("name %q: want 1 to %d characters", name, maxName)
	}
	for label := range strings.SplitSeq(name, ".") {
		hyphenAtEdge := strings.HasPrefix(label, "-") || strings.HasSuffix(label, "-")
		otherCharacters := strings.Trim(label, "abcdefghijklmnopqrstuvwxyz0123456789-") != ""
		if label == "" || hyphenAtEdge || otherCharacters {
			return malformed("name %q: want lower-case letters, digits and hyphens, in labels joined by dots", name)
		}
	}
	return nil
}
