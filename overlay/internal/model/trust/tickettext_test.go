package trust

import (
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
)

func quoted(text string, width int, mark string) string {
	var b strings.Builder
	for len(text) > width {
		b.WriteString(mark + text[:width] + "\r\n")
		text = text[width:]
	}
	return b.String() + mark + text + "\r\n"
}

func TestPastedTicketIsFound(t *testing.T) {
	w := newWorld(t)
	text := w.ticketText(t, w.ticket(t))
	for name, pasted := range map[string]string{
		"as printed":                text,
		"quoted in a mail":          "Ada wrote:\n" + quoted(text, 70, "> ") + "\nRegards\nBob",
		"words about tickets":       "The ticket begins with pm1- and is long.\n# prints pm1-…\n" + text,
		"quoted twice":              quoted(text, 70, ">> "),
		"words right behind":        text + " (774 characters), for Lagos",
		"words behind in one piece": text + "Regards",
		"a capital letter":          "P" + text[1:],
		"quotes of a shell":         "meshd join '" + text + "'",
		"marks of a chat program":   "```" + text + "```",
		"soft line breaks of mail":  strings.ReplaceAll(quoted(text, 70, ""), "\r\n", "=\r\n"),
		"characters nobody sees":    "\ufeff" + text[:40] + "\u200b" + text[40:] + "\u00a0",
	} {
		t.Run(name, func(t *testing.T) {
			got, err := TicketText(pasted)
			if err != nil || got != text {
				t.Errorf("not found: %v", err)
			}
		})
	}
}

func TestSpoiltTicketSaysWhatHappened(t *testing.T) {
	w := newWorld(t)
	text := w.ticketText(t, w.ticket(t))
	for name, tc := range map[string]struct{ pasted, want string }{
		"nothing like it": {"hello", "not a ticket"},
		"empty":           {"", "not a ticket"},
		"the prefix":      {"pm1-", "not a ticket"},
		"no header":       {"pm1-AAAAAAAAAAAAAAAAA", "not a ticket"},
		"cut off":         {text[:300], "the ticket ends after 300 of its "},
		"with the prefix": {text[:100] + "pM1-" + text[104:300], "the ticket ends after 300 of its "},
		"shortened":       {text[:24] + "…", `the ticket has '…' after 24 characters`},
		"a long dash":     {text[:50] + "—" + text[52:], `the ticket has '—' after 50 characters`},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := TicketText(tc.pasted)
			if !errors.Is(err, ErrFormat) || !strings.HasPrefix(err.Error(), tc.want) {
				t.Fatalf("got %v, want %q", err, tc.want)
			}
			if len(tc.pasted) > 30 && strings.Contains(err.Error(), tc.pasted[10:30]) {
				t.Errorf("the error repeats the secret: %v", err)
			}
		})
	}
}

// TestTicketSurvivesAnyWrapping breaks a ticket into lines at random.
func TestTicketSurvivesAnyWrapping(t *testing.T) {
	w := newWorld(t)
	text := w.ticketText(t, w.ticket(t))
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		pasted := text[:4] // the prefix stays in one piece
		for _, r := range text[4:] {
			pasted += string(r)
			if random.IntN(20) == 0 {
				pasted += []string{"\n", "\r\n", "\n> ", " ", "\n\n", "\u2028", "=\n"}[random.IntN(7)]
			}
		}
		if got, err := TicketText(pasted); err != nil || got != text {
			t.Fatalf("%q: %v", pasted, err)
		}
	}
}

func FuzzTicketText(f *testing.F) {
	for _, text := range []string{"", "pm1-BgEAAAHb", "x pm1-BgEAAAAA> \n", "PM1-BgH_____"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, pasted string) {
		text, err := TicketText(pasted)
		if err != nil {
			return
		}
		if again, err := TicketText(text); err != nil || again != text {
			t.Errorf("%q is found as %q, which is found as %q: %v", pasted, text, again, err)
		}
	})
}
