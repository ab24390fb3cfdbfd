package trust

import (
	"encoding/base64"
	"fmt"
	"regexp"
	"strings"
	"unicode"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// textError describes how the text of a ticket was damaged. It matches ErrFormat.
type textError string

// Error is the text.
func (e textError) Error() string { return string(e) }

// Is reports whether target is ErrFormat.
func (e textError) Is(target error) bool { return target == ErrFormat }

// ticketStart matches ticketPrefix in any case, because phones capitalise the beginning of a line.
var ticketStart = regexp.MustCompile("(?i)" + ticketPrefix)

// headerChars is the length of an object's six-byte header in base64. The header gives the length of the ticket.
const headerChars = 8

// seedLen is the length in bytes of the seed that follows the ticket object.
const seedLen = 32

// TicketText finds a ticket in pasted text, and returns it as it was printed: without the surrounding
// words, and without the line breaks, quotation marks and invisible characters that mail and chat
// programs insert. The error describes any other damage. The error does not repeat the secret text, except for
// one character that cannot be part of a ticket.
func TicketText(pasted string) (string, error) {
	// The prefix can also occur in the surrounding words, and by chance within the ticket. If no candidate is complete,
	// the longest candidate is taken to be the ticket, and its error is returned.
	longest, longestErr := "", errTicketText
	for _, start := range ticketStart.FindAllStringIndex(pasted, maxStarts) {
		text, err := ticketFrom(pasted[start[1]:])
		if err == nil {
			return ticketPrefix + text, nil
		}
		if len(text) >= len(longest) {
			longest, longestErr = text, err
		}
	}
	return "", longestErr
}

// maxStarts is how many occurrences of ticketPrefix TicketText tries. The words around a ticket may mention the prefix.
const maxStarts = 16

// ticketFrom collects the characters of a ticket from the text that follows ticketPrefix. It first collects the header,
// which gives the length of the whole ticket. With an error, it returns the characters that it has collected so far.
func ticketFrom(pasted string) (string, error) {
	var text strings.Builder
	want := headerChars // the number of characters to collect
	for _, r := range pasted {
		switch {
		case r < unicode.MaxASCII && isBase64(byte(r)):
			text.WriteRune(r)
		case unicode.IsSpace(r), unicode.Is(unicode.Cf, r), strings.ContainsRune(">|\"'`*=\\", r):
			continue // mail and chat programs insert these characters
		default:
			return text.String(), textError(fmt.Sprintf("the ticket has %q after %d characters, which no ticket has: "+
				"a program shortened or changed it; want the text as meshd ticket printed it", r, len(ticketPrefix)+text.Len()))
		}
		if text.Len() != want {
			continue
		}
		if want > headerChars { // the whole ticket is collected, not only the header
			return text.String(), nil
		}
		// The header is complete, and gives the number of characters of the whole ticket.
		head, err := base64.RawURLEncoding.DecodeString(text.String())
		if err != nil {
			return text.String(), errTicketText
		}
		size, ok := wire.Size(wire.Ticket, head)
		want = base64.RawURLEncoding.EncodedLen(size + seedLen)
		if !ok || want > maxTicketText {
			return text.String(), errTicketText
		}
	}
	if want == headerChars { // the text ends within the header
		return text.String(), errTicketText
	}
	return text.String(), textError(fmt.Sprintf("the ticket ends after %d of its %d characters; want the whole text from %s to its end",
		len(ticketPrefix)+text.Len(), len(ticketPrefix)+want, ticketPrefix))
}

// isBase64 reports whether c belongs to the alphabet of tickets (RFC 4648, section 5).
func isBase64(c byte) bool {
	switch {
	case 'A' <= c && c <= 'Z', 'a' <= c && c <= 'z', '0' <= c && c <= '9', c == '-', c == '_':
		return true
	}
	return false
}
