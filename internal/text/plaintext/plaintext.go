// Package plaintext reads text that people save, copy and paste. Such text may have an encoding of Windows, a byte-order
// mark, or characters that look like a space or are invisible. All parsers in this module use this package, so that they
// treat a ticket, a certificate and a configuration file alike.
//
// [ReadFile] and [Read] enforce a size limit before they allocate memory, and return UTF-8 with "\n" as the line ending.
// [Spaces] and [Quotes] undo the substitutions of word processors and web pages. A parser calls neither of them if the
// substituted characters are meaningful in its format.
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

// SizeError says that the input exceeds the size limit.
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

// ReadFile reads the text of a file of at most limit bytes. It stops at the limit, also on a pipe or a device.
// The errors of package os name the file. A *[SizeError] or an *[EncodingError] does not.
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

// Read reads the text of r, which must end within limit bytes.
// It returns the errors of r, a *[SizeError] or an *[EncodingError].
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

// Decode returns b in UTF-8, without a byte-order mark and with "\n" as the line ending. The input may be UTF-8 or UTF-16.
// Decode recognises UTF-16 by its byte-order mark, or by the zero bytes in its Latin letters and digits.
// Any other encoding gives an *[EncodingError], because the bytes do not reveal which legacy code page they use.
func Decode(b []byte) ([]byte, error) {
	if order := utf16Order(b); order != nil {
		var err error
		if b, err = decodeUTF16(b, order); err != nil {
			return nil, err
		}
	}
	// A file has several marks if a program has added its own mark to a text that already had a mark.
	for bytes.HasPrefix(b, utf8BOM) {
		b = b[len(utf8BOM):]
	}
	b = normaliseLineEndings(b)
	if i := bytes.IndexByte(b, 0); i >= 0 {
		return nil, &EncodingError{lineOf(b, i), "a zero byte, which no text has", "a text file"}
	}
	if i := indexInvalidUTF8(b); i >= 0 {
		return nil, &EncodingError{
			lineOf(b, i), fmt.Sprintf("is not UTF-8 (byte 0x%02x)", b[i]), "the file saved as UTF-8; editors offer that under \"Save as\" or \"Encoding\"",
		}
	}
	return b, nil
}

// utf8BOM is the byte-order mark in UTF-8.
var utf8BOM = []byte("\ufeff")

// utf16Order returns the byte order of b if b is UTF-16, and nil otherwise.
func utf16Order(b []byte) binary.ByteOrder {
	switch {
	case bytes.HasPrefix(b, []byte{0xff, 0xfe, 0, 0}): // UTF-32, which Decode then refuses for its zero bytes
		return nil
	case bytes.HasPrefix(b, []byte{0xff, 0xfe}):
		return binary.LittleEndian
	case bytes.HasPrefix(b, []byte{0xfe, 0xff}):
		return binary.BigEndian
	}
	var zeros [2]int // the number of zero bytes at even offsets, and at odd offsets
	for i, c := range b {
		if c == 0 {
			zeros[i%2]++
		}
	}
	// Without a byte-order mark, the zero bytes reveal UTF-16. The words of all formats that are read here are Latin, so
	// many high bytes are zero. No character is U+0000, so no low byte is zero.
	// Little-endian text has its high bytes at the odd offsets.
	threshold := len(b) / 8
	switch {
	case zeros[0] == 0 && zeros[1] > threshold:
		return binary.LittleEndian
	case zeros[1] == 0 && zeros[0] > threshold:
		return binary.BigEndian
	}
	return nil
}

// decodeUTF16 converts b to UTF-8. An unpaired surrogate or an odd length is an error.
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
			r = utf16.DecodeRune(r, low)
			if r == utf8.RuneError {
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

// brokenUTF16 returns the error for UTF-16 that becomes invalid. before is the text that was decoded up to that point.
// The cause is a truncated copy, or appended text in another encoding.
func brokenUTF16(before []byte) error {
	lastLine := lineOf(normaliseLineEndings(before), math.MaxInt)
	return &EncodingError{lastLine, "is UTF-16 up to here and something else behind", "the file saved as UTF-8"}
}

// normaliseLineEndings replaces each "\r\n" and each lone "\r" by "\n". Several "\r" before a "\n" count as a single line
// ending, because they result from converting a file twice.
func normaliseLineEndings(b []byte) []byte {
	if bytes.IndexByte(b, '\r') < 0 {
		return b
	}
	out := make([]byte, 0, len(b))
	for len(b) > 0 {
		i := bytes.IndexByte(b, '\r')
		if i < 0 {
			return append(out, b...)
		}
		out = append(out, b[:i]...)
		b = b[i:]
		rest := bytes.TrimLeft(b, "\r")
		if len(rest) > 0 && rest[0] == '\n' {
			b = rest // the "\n" is copied with the next line
			continue
		}
		out = append(out, '\n')
		b = b[1:]
	}
	return out
}

// indexInvalidUTF8 returns the offset of the first byte that is not UTF-8, or -1.
func indexInvalidUTF8(b []byte) int {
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

// Spaces replaces each character that looks like a space by an ASCII space, and removes invisible characters.
// It keeps line endings and tabs.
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

// IsSpace reports whether r looks like a space but is not the ASCII space (category Zs of Unicode). That covers the
// no-break space of web pages and macOS keyboards, and the spaces of typesetting.
func IsSpace(r rune) bool {
	switch r {
	case '\u00a0', '\u1680', '\u202f', '\u205f', '\u3000':
		return true
	}
	return r >= '\u2000' && r <= '\u200a'
}

// invisible reports whether r has no width. Such characters are joiners, direction marks, the soft hyphen, and the
// byte-order mark, which concatenated files have in their middle.
func invisible(r rune) bool {
	switch {
	case r == '\u00ad', r == '\u180e', r == '\ufeff',
		r >= '\u200b' && r <= '\u200f',
		r >= '\u202a' && r <= '\u202e',
		r >= '\u2060' && r <= '\u2069':
		return true
	}
	return false
}

// Quotes replaces curly and slanted quotes by straight quotes. Word processors, chat programs and web pages make the
// opposite substitution.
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
