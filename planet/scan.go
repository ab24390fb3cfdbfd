package planet

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"unicode/utf8"
)

// findSyntaxError returns the first syntax error in text, and its offset. The error is nil if text is exactly one JSON value.
func findSyntaxError(text []byte) (offset int, _ error) {
	in := json.NewDecoder(bytes.NewReader(text))
	err := in.Decode(new(json.RawMessage))
	if mistake, ok := errors.AsType[*json.SyntaxError](err); ok {
		return int(mistake.Offset) - 1, fmt.Errorf("not valid JSON: %w; want no comments, and no comma after the last item of a list", err)
	} else if err != nil {
		return len(bytes.TrimRight(text, " \t\r\n")), errors.New("the text ends too early: want the whole file")
	}
	// The text begins with a valid value. Anything after that value is an error.
	offset = int(in.InputOffset())
	if _, err := in.Token(); errors.Is(err, io.EOF) {
		return 0, nil
	} else if first := bytes.TrimSpace(text)[0]; first != '{' {
		return offset, fmt.Errorf("%.40q: want {", bytes.TrimSpace(text[:offset]))
	}
	return offset, errors.New("something follows the last }: want one object")
}

// scanner walks a text that is valid JSON. Because the caller has checked that, the scanner needs no checks of syntax or
// bounds. json.Decoder.Token would do, but allocates several times for each token.
type scanner struct {
	text   []byte
	offset int               // the end of the last token; an error message names the line of this offset
	known  map[string]string // interns keys, names and frequent values, so that each is in memory once
}

// maxKnown bounds scanner.known. It has room for the names of all sites, which come first in a usual file.
const maxKnown = 4 * MaxSites

// peek returns the first byte of the next token, and its offset.
func (s *scanner) peek() (first byte, offset int) {
	for i := s.offset; ; i++ {
		switch c := s.text[i]; c {
		case ' ', '\t', '\r', '\n', ',', ':': // the text is valid, so separators can be skipped like white space
		default:
			return c, i
		}
	}
}

// token returns the next bracket, number, literal, or string with its quotes.
func (s *scanner) token() []byte {
	first, start := s.peek()
	end := start + 1
	switch first {
	case '{', '}', '[', ']': // the token is this one byte
	case '"':
		for ; s.text[end] != '"'; end++ {
			if s.text[end] == '\\' { // skip the escaped character, which may be a quote
				end++
			}
		}
		end++
	default: // a number or a literal
		for end < len(s.text) && bytes.IndexByte([]byte(" \t\r\n,]}"), s.text[end]) < 0 {
			end++
		}
	}
	s.offset = end
	return s.text[start:end]
}

// value returns the text of a token. A string loses its quotes, and its escapes are decoded.
func (s *scanner) value(token []byte) string {
	if token[0] == '"' {
		if bytes.IndexByte(token, '\\') >= 0 || !utf8.Valid(token) {
			var decoded string
			_ = json.Unmarshal(token, &decoded) // the whole text is valid JSON
			return decoded
		}
		token = token[1 : len(token)-1]
	}
	value, ok := s.known[string(token)]
	if !ok {
		value = string(token)
		if len(s.known) < maxKnown {
			s.known[value] = value
		}
	}
	return value
}

// between consumes an opening bracket, calls each until the closing bracket is next, and consumes that bracket too.
// Each call must consume one element.
func (s *scanner) between(opening, closing byte, each func() error) error {
	if t := s.token(); t[0] != opening {
		return fmt.Errorf("%.40q: want %c", s.value(t), opening)
	}
	for first, _ := s.peek(); first != closing; first, _ = s.peek() {
		if err := each(); err != nil {
			return err
		}
	}
	s.token()
	return nil
}

func (s *scanner) list(each func() error) error { return s.between('[', ']', each) }

// object reads an object, and refuses duplicate keys. It calls each with every key, and each must consume the key's value.
func (s *scanner) object(each func(key string) error) error {
	seen := make([]string, 0, 16)
	return s.between('{', '}', func() error {
		key := s.value(s.token())
		if slices.Contains(seen, key) {
			return fmt.Errorf("%q twice: want each key once", key)
		}
		seen = append(seen, key)
		return each(key)
	})
}

// flatObject reads an object whose values are all scalars.
func (s *scanner) flatObject(each func(key, value string) error) error {
	return s.object(func(key string) error {
		value, err := s.scalar(key)
		if err != nil {
			return err
		}
		return each(key, value)
	})
}

// scalar reads the value of key, which must be a string, a number or a boolean.
func (s *scanner) scalar(key string) (string, error) {
	t := s.token()
	if t[0] == '{' || t[0] == '[' || t[0] == 'n' { // an object, a list or null
		return "", fmt.Errorf("%.40q: want a text or a number; the lists are sites and links", key)
	}
	return s.value(t), nil
}
