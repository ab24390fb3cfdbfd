package agekey

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"filippo.io/age"
)

func TestKeyIsGeneratedOnceAndPrivate(t *testing.T) {
	file := filepath.Join(t.TempDir(), "key")
	first, created, err := RecipientOf(file)
	second, again, errAgain := RecipientOf(file)
	info, errStat := os.Stat(file)
	if err := errors.Join(err, errAgain, errStat); err != nil {
		t.Fatal(err)
	}
	if !created || again || info.Mode().Perm() != 0o600 || first.(*age.X25519Recipient).String() != second.(*age.X25519Recipient).String() {
		t.Errorf("created %t, then %t; mode %v; keys %v and %v", created, again, info.Mode(), first, second)
	}
}
