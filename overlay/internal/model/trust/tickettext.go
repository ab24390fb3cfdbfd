package trust

import (
	"encoding/base64"
	"fmt"
	"regexp"
	"strings"
	"unicode"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// textError says what happened to the text of a ticket. It is ErrFormat.
type textError string

// Error is the text.
func (e textError) Error() string { return string(e) }

// Is reports whether target is ErrFormat.
func (e textError) Is(target error) bool { return target == ErrFormat }

// ticketStart is ticketPrefix, and what telephones make of it at the beginning
// of a line.
var ticketStart = regexp.MustCompile("(?i)" + ticketPrefix)

// headText is how many characters say how long a ticket is: the six bytes of
// an object's header in base64.
const headText = 8

// seedLen is the seed behind the object, in bytes.
const seedLen = 32

// TicketText finds a ticket in pasted text, and returns it as it was printed: without the surrounding
// words, and without the line breaks, quotation marks and invisible characters that mail and chat
// programs insert. The error says how else it was damaged, and repeats none of it but the one
// character that no ticket has.
func TicketText(pasted string) (string, error) {
	// The prefix can also stand in the surrounding words, and by chance within the ticket. The longest candidate is the ticket.
	longest, fault := "", errTicketText
	for _, start := range ticketStart.FindAllStringIndex(pasted, maxStarts) {
		text, err := ticketFrom(pasted[start[1]:])
		if err == nil {
			return ticketPrefix + text, nil
		}
		if len(text) >= len(longest) {
			longest, fault = text, err
		}
	}
	return "", fault
}

// maxStarts is how many beginnings of a ticket are looked at: words around it may
// mention how one begins.
const maxStarts = 16

// ticketFrom reads a ticket whose prefix was read. It returns the characters that it has read, also with an error.
func ticketFrom(pasted string) (string, error) {
	var text strings.Builder
	want := headText
	for _, r := range pasted {
		switch {
		case r < unicode.MaxASCII && isBase64(byte(r)):
			text.WriteRune(r)
		case unicode.IsSpace(r), unicode.Is(unicode.Cf, r), strings.ContainsRune(">|\"'`*=\\", r):
			continue
		default:
			return text.String(), textError(fmt.Sprintf("the ticket has %q after %d characters, which no ticket has: "+
				"a program shortened or changed it; want the text as meshd ticket printed it", r, len(ticketPrefix)+text.Len()))
		}
		if text.Len() != want {
			continue
		}
		if want > headText {
			return text.String(), nil
		}
		head, err := base64.RawURLEncoding.DecodeString(text.String())
		if err != nil {
			return text.String(), errTicketText
		}
		size, ok := wire.Size(wire.Ticket, head)
		if want = base64.RawURLEncoding.EncodedLen(size + seedLen); !ok || want > maxTicketText {
			return text.String(), errTicketText
		}
	}
	if want == headText {
		return text.String(), errTicketText
	}
	return text.String(), textError(fmt.Sprintf("the ticket ends after %d of its %d characters; want the whole text from %s to its end",
		len(ticketPrefix)+text.Len(), len(ticketPrefix)+want, ticketPrefix))
}

// isBase64 reports whether c belongs to the alphabet of tickets (RFC 4648, section 5).
func isBase64(c byte) bool {
	return c >= 'A' && c <= 'Z' || c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '-' || c == '_'
}
