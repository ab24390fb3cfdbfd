package router

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDamagedKillSwitchFileIsAnError(t *testing.T) {
	dir := t.TempDir()
	for _, text := range []string{"", "{}", `{"senders":[{}]}`, `{"senders":[{"from":"10.0.0.0/8"}],"except":[""]}`} {
		if err := os.WriteFile(filepath.Join(dir, killSwitchFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readKillSwitch(dir); err == nil || !strings.Contains(err.Error(), killSwitchFile) {
			t.Errorf("%q: got %v, want an error that names the file", text, err)
		}
	}
}
