package conf

import (
	"bytes"
	"encoding/binary"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"
)

// savedForms are ways in which editors, mail programs and web pages hand a text on.
var savedForms = map[string]func(string) string{
	"byte-order mark": func(s string) string { return "\ufeff" + s },
	"UTF-16": func(s string) string {
		var b []byte
		for _, u := range utf16.Encode([]rune("\ufeff" + s)) {
			b = binary.LittleEndian.AppendUint16(b, u)
		}
		return string(b)
	},
	"line ends of Windows":  func(s string) string { return strings.ReplaceAll(s, "\n", "\r\n") },
	"indented by no-breaks": func(s string) string { return "\u00a0 " + strings.ReplaceAll(s, "\n", "\u00a0\n\u00a0 ") },
	"a name in Latin-1":     func(s string) string { return "friendlyName: B\xfcro\n" + s },
}

func TestSavedKeyFilesAreRead(t *testing.T) {
	for name, form := range savedForms {
		t.Run(name, func(t *testing.T) {
			dir := newKeyDir(t)
			for _, file := range []string{"static.key", "gw.crt", "gw.pem"} {
				path := filepath.Join(dir, file)
				text, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(path, []byte(form(string(text))), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			for _, text := range []string{
				fmt.Sprintf(staticEntry, "static.key", "AES-256-CBC"),
				fmt.Sprintf(tlsEntry, "gw.crt", "gw.pem", "gw.crt", "static.key", "CN=router30"),
			} {
				if _, err := loadText(t, dir, text); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

func TestUnreadableKeysSayWhatTheyAre(t *testing.T) {
	dir := newKeyDir(t)
	for name, tc := range map[string]struct {
		text []byte
		want string
	}{
		"passphrase": {
			pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: make([]byte, 60)}),
			"openvpn[0].tls.key: x.pem: is encrypted, and the daemon cannot prompt for a passphrase; want an unencrypted key: openssl pkey -in x.pem -out NEW",
		},
		"passphrase in the older form": {
			pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Headers: map[string]string{"Proc-Type": "4,ENCRYPTED", "DEK-Info": "AES-256-CBC,00"}, Bytes: make([]byte, 60)}),
			"is encrypted",
		},
		"binary": {
			bytes.Repeat([]byte{0x30, 0x82, 1, 0xff, 0}, 30),
			"openvpn[0].tls.key: x.pem: is binary (DER or PKCS#12), not text; want PEM; convert it with openssl x509, openssl pkey or openssl pkcs12",
		},
	} {
		t.Run(name, func(t *testing.T) {
			if err := os.WriteFile(filepath.Join(dir, "x.pem"), tc.text, 0o600); err != nil {
				t.Fatal(err)
			}
			_, err := loadText(t, dir, fmt.Sprintf(tlsEntry, "gw.crt", "x.pem", "gw.crt", "static.key", "CN=x"))
			if err == nil || !strings.Contains(strings.ReplaceAll(err.Error(), dir+"/", ""), tc.want) {
				t.Errorf("got %v, want %s", err, tc.want)
			}
		})
	}
}
