// Package plaintext reads text that people save, copy and paste. Such text may have an encoding of Windows, a byte-order
// mark, or characters that look like a space or are invisible. All parsers in this module use this package, so that they
// treat a ticket, a certificate and a configuration file alike.
//
// [ReadFile] and [Read] enforce a size limit before they allocate memory, and return UTF-8 with "\n" as the line ending.
// [Spaces] and [Quotes] undo the substitutions of word processors and web pages. A parser calls neither of them if the
// substituted characters are meaningful in its format.
package plaintext

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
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

// Decode returns the text that [NewReader] makes of b.
func Decode(b []byte) ([]byte, error) {
	text, err := io.ReadAll(NewReader(bytes.NewReader(b)))
	if err != nil {
		return nil, err
	}
	return bytes.TrimLeft(text, "\ufeff"), nil // a program may have added its own mark to a text that had one
}

// NewReader streams the text of r in UTF-8, without a byte-order mark and with "\n" as the line ending.
// The input must be UTF-8, or UTF-16 with a byte-order mark. Anything else gives an *[EncodingError], because the bytes
// do not reveal their encoding.
func NewReader(r io.Reader) io.Reader {
	source := bufio.NewReader(r)
	first, err := source.Peek(1)
	if err != nil {
		return &reader{err: err}
	}
	decoder := transform.Chain(unicode.BOMOverride(transform.Nop), encoding.UTF8Validator)
	return &reader{decoded: bufio.NewReader(transform.NewReader(source, decoder)), isUTF16: first[0] >= 0xfe}
}

// reader adds what the decoder of x/text lacks: one line ending, and errors that name the line.
type reader struct {
	decoded *bufio.Reader
	isUTF16 bool         // the input begins with a byte that UTF-8 never has
	ready   bytes.Buffer // the text that Read has not yet returned
	lines   int          // the line endings so far
	returns int          // the "\r" whose meaning depends on the next character
	err     error        // follows the text in ready
}

func (r *reader) Read(b []byte) (int, error) {
	for r.err == nil && r.ready.Len() < len(b) {
		r.copyPlain()
		r.err = r.next()
	}
	if r.ready.Len() == 0 {
		return 0, r.err
	}
	return r.ready.Read(b)
}

// copyPlain moves the buffered text that next would not change to r.ready. It is only faster than next.
func (r *reader) copyPlain() {
	if r.returns > 0 {
		return
	}
	plain, _ := r.decoded.Peek(r.decoded.Buffered())
	for _, special := range []string{"\r", "\x00", "\ufffd"} {
		plain, _, _ = bytes.Cut(plain, []byte(special))
	}
	for !utf8.Valid(plain) { // the buffer may end within a character
		plain = plain[:len(plain)-1]
	}
	r.ready.Write(plain)
	r.lines += bytes.Count(plain, []byte("\n"))
	_, _ = r.decoded.Discard(len(plain))
}

// next moves one character to r.ready.
func (r *reader) next() error {
	c, _, err := r.decoded.ReadRune()
	switch c {
	case '\r':
		r.returns++
		return nil
	case '\n':
		r.returns = 1 // Several "\r" before a "\n" result from converting a file twice.
	}
	for ; r.returns > 0; r.returns-- {
		r.ready.WriteByte('\n')
		r.lines++
	}
	switch {
	case errors.Is(err, encoding.ErrInvalidUTF8):
		return r.refuse("is not UTF-8, but perhaps Windows-1252")
	case err != nil:
		return err
	case c == 0:
		return r.refuse("has a zero byte, like a binary file or UTF-16 without a byte-order mark")
	case c == utf8.RuneError && r.isUTF16: // the decoder replaces what it cannot read
		return r.refuse("is broken UTF-16")
	case c != '\n':
		r.ready.WriteRune(c)
	}
	return nil
}

func (r *reader) refuse(problem string) error {
	return &EncodingError{r.lines + 1, problem, `the file saved as UTF-8; editors offer that under "Save as" or "Encoding"`}
}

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
