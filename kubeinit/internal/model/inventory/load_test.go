package inventory

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"
)

func inFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "planet.yaml")
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestInventoryIsReadHoweverItWasSaved(t *testing.T) {
	var wide []byte
	for _, u := range utf16.Encode([]rune("\ufeff" + small)) {
		wide = binary.LittleEndian.AppendUint16(wide, u)
	}
	for name, text := range map[string]string{
		"as it was written": small,
		"byte-order mark":   "\ufeff" + small,
		"UTF-16":            string(wide),
		"no-break spaces":   strings.ReplaceAll(small, "  ", "\u00a0 "),
	} {
		t.Run(name, func(t *testing.T) {
			inv, err := Load(inFile(t, text))
			if err != nil {
				t.Fatal(err)
			}
			if len(inv.Hosts) == 0 {
				t.Error("no hosts in it")
			}
		})
	}
}

// TestLargeFileIsNotRead gives a file of a size that no machine of ours could
// hold: only its size can have been looked at.
func TestLargeFileIsNotRead(t *testing.T) {
	path := inFile(t, "")
	if err := os.Truncate(path, 8<<40); err != nil {
		t.Fatal(err)
	}
	_, err := Load(path)
	want := path + `: larger than 524288 bytes; want an inventory of some kilobytes; a bundle is named in it, as "bundle:" below "cluster:"`
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestOtherEncodingIsNamedWithItsLine(t *testing.T) {
	_, err := Load(inFile(t, small+"# B\xfcro\n"))
	if err == nil || !strings.Contains(err.Error(), ": is not UTF-8, but perhaps Windows-1252; want the file saved as UTF-8") {
		t.Errorf("got %v", err)
	}
}
