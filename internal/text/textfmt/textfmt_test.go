package textfmt

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"
)

func check(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestListsCountOnlyOmittedItems(t *testing.T) {
	abc := []string{"a", "b", "c"}
	check(t, List(abc[:0], 2), "")
	check(t, List(abc, 2), "a, b and 1 more")
	check(t, List(abc, 3), "a, b, c")
	check(t, Abbreviate(abc, 2, "; ", "; and "), "a; b; and 1 more")
	check(t, Partial([]int{4, 5}, 9, ", ", ", "), "4, 5, 7 more")
	check(t, Enumerate(nil, "or"), "")
	check(t, Enumerate(abc[:1], "or"), "a")
	check(t, Enumerate(abc, "or"), "a, b or c")
}

func TestOnlyOneIsSingular(t *testing.T) {
	check(t, Count(0, "host"), "0 hosts")
	check(t, Count(1, "host"), "1 host")
	check(t, Count(2, "host"), "2 hosts")
}

func TestMillisecondsKeepTheirWidthWhenRoundedUp(t *testing.T) {
	const us = time.Microsecond
	check(t, Milliseconds(420*us, 2), "0.42")
	check(t, Milliseconds(9995*us-1, 2), "9.99")
	check(t, Milliseconds(9995*us, 2), "10.0")
	check(t, Milliseconds(99950*us-1, 2), "99.9")
	check(t, Milliseconds(99950*us, 2), "100")
	check(t, Milliseconds(time.Minute, 2), "60000")
	check(t, Milliseconds(9950*us-1, 1), "9.9")
	check(t, Milliseconds(9950*us, 1), "10")
}

func TestShellWordsAreQuotedUnlessSafe(t *testing.T) {
	check(t, ShellWord("--to=Az/09"), "--to=Az/09")
	check(t, ShellWords("/", "a/b", "a=b", "", "it's"), `a/b 'a=b' '' 'it'\''s'`)
	for _, special := range " \t\n\"\\$`;&|<>()[]{}*?!#~ü" {
		word := "a" + string(special)
		check(t, ShellWord(word), "'"+word+"'")
	}
}

func TestPrintJSONIndentsAndReportsErrors(t *testing.T) {
	var out strings.Builder
	if err := errors.Join(PrintJSON(&out, []string{"<"}), PrintUnescapedJSON(&out, "<")); err != nil {
		t.Fatal(err)
	}
	check(t, out.String(), "[\n  \"\\u003c\"\n]\n\"<\"\n")

	reader, writer := io.Pipe()
	_ = reader.Close()
	if err := PrintJSON(writer, 1); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("got %v, want the error of the writer", err)
	}
}

func TestPaintColoursOnlyWhenEnabled(t *testing.T) {
	check(t, Paint(true, Red, "x"), "\x1b[31mx\x1b[0m")
	check(t, Paint(false, Red, "x"), "x")
	check(t, Paint(true, NoColour, "x"), "x")
	check(t, Paint(true, Red, ""), "")
}
