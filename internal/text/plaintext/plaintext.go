// Package plaintext reads the text that people save, copy and paste: in the
// encodings of Windows, with a byte-order mark, with characters that look like a
// space or like nothing. Every reader of such text in this module gets it from
// here, so that a ticket, a certificate and a configuration are read alike.
//
// [ReadFile] and [Read] hold a limit before memory is spent and give UTF-8 with
// plain line ends. [Spaces] and [Quotes] undo what word processors and web pages
// do to characters; a format in which those may be meant calls neither.
package plaintext

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// SizeError says that there is more than a reader takes.
type SizeError struct {
	Limit int // in bytes
}

// Error names the limit.
func (e *SizeError) Error() string { return fmt.Sprintf("larger than %d bytes", e.Limit) }

// EncodingError says why something cannot be read as text.
type EncodingError struct {
	Line    int    // from 1
	Problem string // what is there
	Want    string // what to do
}

// Error is the line, the problem and the fix.
func (e *EncodingError) Error() string {
	return fmt.Sprintf("line %d: %s; want %s", e.Line, e.Problem, e.Want)
}

// ReadFile reads the text of a file of at most limit bytes, and not more than
// that of a larger one, of a pipe or of a device. Errors are those of package
// os, which name the file, *[SizeError] and *[EncodingError], which do not.
func ReadFile(name string, limit int) ([]byte, error) {
	info, err := os.Stat(name)
	switch {
	case err != nil:
		return nil, err
	case info.IsDir():
		return nil, &fs.PathError{Op: "read", Path: name, Err: errors.New("is a directory; want a file")}
	case info.Mode().IsRegular() && info.Size() > int64(limit):
		return nil, &SizeError{limit}
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return Read(f, limit)
}

// Read reads r to its end, which has to come within limit bytes. Errors are
// those of r, *[SizeError] and *[EncodingError].
func Read(r io.Reader, limit int) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	switch {
	case err != nil:
		return nil, err
	case len(b) > limit:
		return nil, &SizeError{limit}
	}
	return Decode(b)
}

// Decode returns b in UTF-8, without a byte-order mark and with "\n" at the end
// of lines. It knows UTF-8 and UTF-16, the latter by its mark or by the zero
// bytes that Latin letters and digits have in it. What is neither gives an
// *[EncodingError]: the bytes do not say which of the older code pages it is.
func Decode(b []byte) ([]byte, error) {
	if order := utf16Order(b); order != nil {
		var err error
		if b, err = decodeUTF16(b, order); err != nil {
			return nil, err
		}
	}
	for bytes.HasPrefix(b, mark) { // more than one: a program that writes marks saved a text that had one
		b = b[len(mark):]
	}
	b = lineFeeds(b)
	if i := bytes.IndexByte(b, 0); i >= 0 {
		return nil, &EncodingError{lineOf(b, i), "a zero byte, which no text has", "a text file"}
	}
	if i := invalid(b); i >= 0 {
		return nil, &EncodingError{
			lineOf(b, i), fmt.Sprintf("is not UTF-8 (byte 0x%02x)", b[i]), "the file saved as UTF-8; editors offer that under \"Save as\" or \"Encoding\"",
		}
	}
	return b, nil
}

// mark is the byte-order mark in UTF-8.
var mark = []byte("\ufeff")

// utf16Order is the byte order of UTF-16, nil for anything else.
func utf16Order(b []byte) binary.ByteOrder {
	switch {
	case bytes.HasPrefix(b, []byte{0xff, 0xfe, 0, 0}): // UTF-32, which has zero bytes in any case
		return nil
	case bytes.HasPrefix(b, []byte{0xff, 0xfe}):
		return binary.LittleEndian
	case bytes.HasPrefix(b, []byte{0xfe, 0xff}):
		return binary.BigEndian
	}
	var zeros [2]int // at even and odd places
	for i, c := range b {
		if c == 0 {
			zeros[i%2]++
		}
	}
	// No character is U+0000, so that the other half has no zero byte; and the
	// words of every format that is read here are Latin.
	switch few := len(b) / 8; {
	case zeros[0] == 0 && zeros[1] > few:
		return binary.LittleEndian
	case zeros[1] == 0 && zeros[0] > few:
		return binary.BigEndian
	}
	return nil
}

func decodeUTF16(b []byte, order binary.ByteOrder) ([]byte, error) {
	text := make([]byte, 0, len(b)/2+len(b)/8)
	for len(b) > 1 {
		r := rune(order.Uint16(b))
		b = b[2:]
		if utf16.IsSurrogate(r) {
			low := rune(0)
			if len(b) > 1 {
				low = rune(order.Uint16(b))
			}
			if r = utf16.DecodeRune(r, low); r == utf8.RuneError {
				return nil, brokenUTF16(text)
			}
			b = b[2:]
		}
		text = utf8.AppendRune(text, r)
	}
	if len(b) > 0 {
		return nil, brokenUTF16(text)
	}
	return text, nil
}

// brokenUTF16 comes of a copy that was cut off, or of text in another encoding
// that was appended.
func brokenUTF16(before []byte) error {
	return &EncodingError{lineOf(lineFeeds(before), math.MaxInt), "is UTF-16 up to here and something else behind", "the file saved as UTF-8"}
}

// lineFeeds makes "\n" of "\r\n" and of "\r" alone. More than one "\r" before
// a "\n" comes of converting twice, and is one end of a line.
func lineFeeds(b []byte) []byte {
	if bytes.IndexByte(b, '\r') < 0 {
		return b
	}
	out := make([]byte, 0, len(b))
	for len(b) > 0 {
		i := bytes.IndexByte(b, '\r')
		if i < 0 {
			return append(out, b...)
		}
		out, b = append(out, b[:i]...), b[i:]
		rest := bytes.TrimLeft(b, "\r")
		if len(rest) > 0 && rest[0] == '\n' {
			b = rest // its own "\n" follows
			continue
		}
		out, b = append(out, '\n'), b[1:]
	}
	return out
}

// invalid is the place of the first byte that is not UTF-8, or -1.
func invalid(b []byte) int {
	for i := 0; i < len(b); {
		r, n := utf8.DecodeRune(b[i:])
		if r == utf8.RuneError && n == 1 {
			return i
		}
		i += n
	}
	return -1
}

// lineOf is the line, from 1, of the byte at i.
func lineOf(b []byte, i int) int { return 1 + bytes.Count(b[:min(i, len(b))], []byte("\n")) }

// Spaces returns s with a space for every other character that looks like one,
// and without invisible ones. Lines stay lines, tabs stay tabs.
func Spaces(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case IsSpace(r):
			return ' '
		case invisible(r):
			return -1
		}
		return r
	}, s)
}

// IsSpace reports whether r looks like a space and is another character: the
// no-break space of web pages and macOS keyboards, and those of typesetting
// (category Zs of Unicode).
func IsSpace(r rune) bool {
	return r == '\u00a0' || r == '\u1680' || r >= '\u2000' && r <= '\u200a' || r == '\u202f' || r == '\u205f' || r == '\u3000'
}

// invisible reports characters of no width: joiners, marks of direction, hints
// for hyphens, and a byte-order mark that files which were joined have within.
func invisible(r rune) bool {
	return r == '\u00ad' || r == '\u180e' || r >= '\u200b' && r <= '\u200f' || r >= '\u202a' && r <= '\u202e' ||
		r >= '\u2060' && r <= '\u2069' || r == '\ufeff'
}

// Quotes returns s with straight quotes for the curly and slanted ones that word
// processors, chat programs and web pages make of them.
func Quotes(s string) string {
	return strings.Map(func(r rune) rune {
		switch r {
		case '\u2018', '\u2019', '\u201a', '\u201b', '\u2032', '\u00b4':
			return '\''
		case '\u201c', '\u201d', '\u201e', '\u201f', '\u2033', '\u00ab', '\u00bb':
			return '"'
		}
		return r
	}, s)
}
