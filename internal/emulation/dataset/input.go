package dataset

import (
	"bufio"
	"compress/bzip2"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

const (
	headSize = 256 << 10 // the number of bytes at the start of a file from which its format is detected
	maxLine  = 1 << 20   // the most bytes in a line, or in a result of RIPE Atlas
)

// Patterns for the start of a file.
var (
	isJSON = regexp.MustCompile(`^\s*(\[\s*)?\{`)
	isGML  = regexp.MustCompile(`(?m)^\s*graph\s*\[`)
)

// openText returns the decompressed text of r in UTF-8. It recognises gzip and bzip2 by their first bytes, and refuses xz
// and zip.
func openText(r io.Reader) (*bufio.Reader, error) {
	in := bufio.NewReaderSize(r, headSize)
	switch magic := string(peekText(in)); {
	case strings.HasPrefix(magic, "\x1f\x8b"):
		unpacked, err := gzip.NewReader(in)
		if err != nil {
			return nil, fmt.Errorf("%w: want the whole file", err)
		}
		in = bufio.NewReaderSize(unpacked, headSize)
	case strings.HasPrefix(magic, "BZh"):
		in = bufio.NewReaderSize(bzip2.NewReader(in), headSize)
	case strings.HasPrefix(magic, "\xfd7zXZ"):
		return nil, errors.New("is compressed with xz: want the output of xz -dc FILE on standard input, as in import -")
	case strings.HasPrefix(magic, "PK\x03\x04"):
		return nil, errors.New("is a spreadsheet or a zip archive: want it saved as CSV, or unpacked")
	}
	in = bufio.NewReaderSize(plaintext.NewReader(in), headSize)
	if _, err := in.Peek(headSize); err != nil && !errors.Is(err, io.EOF) {
		return nil, readError(err)
	}
	return in, nil
}

// peekText returns the start of the input. A read error comes again at the next read.
func peekText(in *bufio.Reader) []byte {
	head, _ := in.Peek(headSize)
	return head
}

// readError rewords the error of a truncated file, and returns any other error unchanged.
func readError(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("ends too early: want the whole file")
	}
	return err
}

// lines streams the lines of a text. plaintext.Typed cleans each line of the special characters that web pages and word
// processors put into copied text.
type lines struct {
	head    []string // the first lines, to tell the layout by
	scanner *bufio.Scanner
	number  int   // the number of the last line that next returned
	err     error // why next has stopped before the end
}

func newLines(in *bufio.Reader) *lines {
	l := &lines{head: strings.Split(plaintext.Typed(string(peekText(in))), "\n"), scanner: bufio.NewScanner(in)}
	l.scanner.Buffer(nil, maxLine)
	return l
}

// next returns the next line. Its result is false at the end of the text, and after an error, which is then in l.err.
func (l *lines) next() (string, bool) {
	if l.err != nil {
		return "", false
	}
	if more := l.scanner.Scan(); !more || l.scanner.Err() != nil {
		l.err = readError(l.scanner.Err())
		if errors.Is(l.err, bufio.ErrTooLong) {
			l.err = atLine(l.number+1, "the line is longer than %d bytes: want a line for each row", maxLine)
		}
		return "", false
	}
	l.number++
	text := l.scanner.Text()
	isASCII := !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf })
	if isASCII {
		return text, true
	}
	return plaintext.Typed(text), true
}
