package plaintext

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"
)

// utf16Of is what Windows saves as "Unicode".
func utf16Of(s string, order binary.AppendByteOrder) []byte {
	var b []byte
	for _, u := range utf16.Encode([]rune(s)) {
		b = order.AppendUint16(b, u)
	}
	return b
}

func TestTextIsReadInTheEncodingsThatPeopleSave(t *testing.T) {
	const text = "mesh: planet # Büro Zürich 🌍\nport: 17946\n"
	for name, b := range map[string][]byte{
		"UTF-8":                            []byte(text),
		"UTF-8 with a mark":                []byte("\ufeff" + text),
		"UTF-16, little endian, with mark": utf16Of("\ufeff"+text, binary.LittleEndian),
		"UTF-16, big endian, with mark":    utf16Of("\ufeff"+text, binary.BigEndian),
		"UTF-8 with two marks":             []byte("\ufeff\ufeff" + text),
		"ends of Windows":                  []byte(strings.ReplaceAll(text, "\n", "\r\n")),
		"ends of Windows, converted twice": []byte(strings.ReplaceAll(text, "\n", "\r\r\n")),
		"ends of old Macs":                 []byte(strings.ReplaceAll(text, "\n", "\r")),
		"UTF-16 with ends of Windows":      utf16Of("\ufeff"+strings.ReplaceAll(text, "\n", "\r\n"), binary.LittleEndian),
	} {
		t.Run(name, func(t *testing.T) {
			got, err := Decode(b)
			if err != nil || string(got) != text {
				t.Errorf("Decode(%q) = %q, %v, want %q", b, got, err, text)
			}
		})
	}
}

func TestWhatIsNoTextIsNamedWithItsLine(t *testing.T) {
	const (
		legacy = "is not UTF-8, but perhaps Windows-1252"
		zero   = "has a zero byte, like a binary file or UTF-16 without a byte-order mark"
		broken = "is broken UTF-16"
	)
	for name, tt := range map[string]struct {
		b    []byte
		line int
		want string
	}{
		"Windows-1252":                {[]byte("port: 1\n# B\xfcro\n"), 2, legacy},
		"Windows-1252, first line":    {[]byte("# B\xfcro\r\nport: 1\r\n"), 1, legacy},
		"Windows-1252 after a mark":   {[]byte("\ufeffa\r\xfc"), 2, legacy},
		"Windows-1252 far down":       {[]byte(strings.Repeat("ü\r\n", 5000) + "\xfc"), 5001, legacy},
		"UTF-16LE without a mark":     {utf16Of("a: 1\n", binary.LittleEndian), 1, zero},
		"UTF-16BE without a mark":     {utf16Of("a: 1\n", binary.BigEndian), 1, zero},
		"a program":                   {[]byte("\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02"), 1, zero},
		"UTF-32":                      {[]byte("\xff\xfe\x00\x00p\x00\x00\x00"), 1, zero},
		"UTF-16 that is cut off":      {append(utf16Of("\ufeffa\nb", binary.LittleEndian), 'x'), 2, broken},
		"UTF-16, half a character":    {utf16Of("\ufeffa\nb\n🌍", binary.LittleEndian)[:12], 3, broken},
		"UTF-16 with UTF-8 behind it": {append(utf16Of("\ufeffa: 1\n", binary.LittleEndian), "b: 1\n"...), 2, broken},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := Decode(tt.b)
			e, ok := errors.AsType[*EncodingError](err)
			if !ok || e.Line != tt.line || e.Problem != tt.want || e.Want == "" {
				t.Errorf("Decode(%q) = %q, %v; want line %d: %s", tt.b, got, err, tt.line, tt.want)
			}
		})
	}
}

func TestAReplacementCharacterInUTF8IsText(t *testing.T) {
	const text = "# B\ufffdro\n"
	if got, err := Decode([]byte(text)); err != nil || string(got) != text {
		t.Errorf("Decode(%q) = %q, %v", text, got, err)
	}
}

// counted counts what is read of an endless text.
type counted int

func (c *counted) Read(b []byte) (int, error) {
	for i := range b {
		b[i] = 'x'
	}
	*c += counted(len(b))
	return len(b), nil
}

func TestALimitHoldsWhileReading(t *testing.T) {
	const limit = 1 << 10
	var endless counted
	_, err := Read(&endless, limit)
	if e, ok := errors.AsType[*SizeError](err); !ok || e.Limit != limit || endless > limit+1 {
		t.Errorf("endless text gave error %v after %d bytes; want a size error after %d", err, endless, limit+1)
	}
	if b, err := Read(strings.NewReader(strings.Repeat("x", limit)), limit); err != nil || len(b) != limit {
		t.Errorf("%d bytes gave %d and error %v", limit, len(b), err)
	}
	broken := errors.New("cable")
	if _, err := Read(io.MultiReader(strings.NewReader("x"), readerOf(broken)), limit); !errors.Is(err, broken) {
		t.Errorf("error %v, want that of the reader", err)
	}
}

func readerOf(err error) io.Reader { return errReader{err} }

type errReader struct{ err error }

func (r errReader) Read([]byte) (int, error) { return 0, r.err }

func TestFilesOfEveryKind(t *testing.T) {
	dir := t.TempDir()
	huge := filepath.Join(dir, "huge")
	if err := os.WriteFile(huge, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(huge, 3<<30); err != nil { // sparse
		t.Fatal(err)
	}
	small := filepath.Join(dir, "small")
	if err := os.WriteFile(small, []byte("\ufeffport: 1\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if b, err := ReadFile(small, 100); err != nil || string(b) != "port: 1\n" {
		t.Errorf("small file gave %q, %v", b, err)
	}
	for _, name := range []string{huge, "/dev/zero"} {
		_, err := ReadFile(name, 100)
		if _, ok := errors.AsType[*SizeError](err); !ok {
			t.Errorf("%s gave error %v, want a size error", name, err)
		}
	}
	if b, err := ReadFile(os.DevNull, 100); err != nil || len(b) > 0 {
		t.Errorf("%s gave %q, %v", os.DevNull, b, err)
	}
	if _, err := ReadFile(dir, 100); err == nil || !strings.Contains(err.Error(), "is a directory") {
		t.Errorf("a directory gave error %v", err)
	}
	if _, err := ReadFile(filepath.Join(dir, "none"), 100); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("no file gave error %v", err)
	}
}

func TestSpacesAndQuotesOfWordProcessors(t *testing.T) {
	const pasted = "\u200bset\u00a0auth\u202f\u2018SHA256\u2019\u2060\n\tset\u3000name \u201cB\u00fc\u00adro\u201d\ufeff"
	const want = "set auth 'SHA256'\n\tset name \"B\u00fcro\""
	if got := Quotes(Spaces(pasted)); got != want {
		t.Errorf("Quotes(Spaces(%q)) = %q, want %q", pasted, got, want)
	}
}

func TestTextSurvivesEveryEncoding(t *testing.T) {
	random := rand.New(rand.NewPCG(14, 4))
	for range 2000 {
		var s strings.Builder
		for range 1 + random.IntN(40) {
			if random.IntN(3) > 0 {
				s.WriteByte(byte(' ' + random.IntN('~'-' ')))
				continue
			}
			s.WriteString([]string{"\n", "ü", "\u00a0", "→", "東", "🌍", "\ufeff"}[random.IntN(7)])
		}
		text := "a" + s.String()
		for _, b := range [][]byte{
			[]byte(text), []byte("\ufeff" + text), utf16Of("\ufeff"+text, binary.LittleEndian), utf16Of("\ufeff"+text, binary.BigEndian),
		} {
			if got, err := Decode(b); err != nil || string(got) != text {
				t.Fatalf("Decode(%q) = %q, %v, want %q", b, got, err, text)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte("port: 1\r\n"))
	f.Add([]byte("\xff\xfea\x00"))
	f.Add([]byte("a\x00\x00\xd8"))
	f.Add([]byte("\xfe\xff\xd8"))
	f.Fuzz(func(t *testing.T, b []byte) {
		text, err := Decode(b)
		if err != nil {
			e, ok := errors.AsType[*EncodingError](err)
			if !ok || e.Line < 1 || e.Line > len(b)+1 {
				t.Fatalf("error %v of %d bytes", err, len(b))
			}
			return
		}
		if !utf8.Valid(text) || bytes.ContainsAny(text, "\r\x00") {
			t.Fatalf("%q is no plain text", text)
		}
		if again, err := Decode(text); err != nil || !bytes.Equal(again, text) {
			t.Fatalf("%q becomes %q when it is read again", text, again)
		}
	})
}
