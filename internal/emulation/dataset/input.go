package dataset

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/planet"
)

const (
	headSize = 256 << 10 // bytes that tell the format
	maxLine  = 1 << 20   // bytes
)

var (
	isJSON = regexp.MustCompile(`^\s*(\[\s*)?\{`)
	isGML  = regexp.MustCompile(`(?m)^\s*graph\s*\[`)
	loneCR = regexp.MustCompile(`\r[^\r\n]`)
)

// openText returns the decompressed text of r in UTF-8. UTF-16 and the line ends of old Macs are converted in memory.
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
	head, err := in.Peek(headSize)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, readError(err)
	}
	if bytes.IndexByte(head, 0) >= 0 || loneCR.Match(head) {
		text, err := plaintext.Read(in, planet.MaxSize)
		return bufio.NewReaderSize(bytes.NewReader(text), headSize), err
	}
	if bytes.HasPrefix(head, []byte("\ufeff")) {
		_, _, _ = in.ReadRune() // it was peeked
	}
	return in, nil
}

// peekText returns the start of the input. A read error comes again at the next read.
func peekText(in *bufio.Reader) []byte {
	head, _ := in.Peek(headSize)
	return head
}

func readError(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("ends too early: want the whole file")
	}
	return err
}

// lines streams the lines of a text, without the characters that web pages and word processors put in.
type lines struct {
	head    []string // the first lines, to tell the layout by
	scanner *bufio.Scanner
	number  int // of the last line that next returned
	err     error
}

func newLines(in *bufio.Reader) *lines {
	l := &lines{head: strings.Split(plaintext.Typed(string(peekText(in))), "\n"), scanner: bufio.NewScanner(in)}
	l.scanner.Buffer(nil, maxLine)
	return l
}

// next returns false at the end, and at an error.
func (l *lines) next() (string, bool) {
	if l.err != nil {
		return "", false
	}
	if more := l.scanner.Scan(); !more || l.scanner.Err() != nil {
		if l.err = readError(l.scanner.Err()); errors.Is(l.err, bufio.ErrTooLong) {
			l.err = atLine(l.number+1, "the line is longer than %d bytes: want a line for each row", maxLine)
		}
		return "", false
	}
	l.number++
	text := l.scanner.Text()
	if !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }) {
		return text, true
	}
	if !utf8.ValidString(text) {
		l.err = atLine(l.number, "is not UTF-8: want the file saved as UTF-8")
	}
	return plaintext.Typed(text), l.err == nil
}
