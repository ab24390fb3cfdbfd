package ca

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestSecretIsNeverPrinted(t *testing.T) {
	holder := struct{ S meshtypes.Secret }{meshtypes.NewSecret("hunter2")}
	var out bytes.Buffer
	fmt.Fprintf(&out, "%v %#v %s %q", holder, holder, holder.S, holder.S)
	slog.New(slog.NewJSONHandler(&out, nil)).Info("json", "secret", holder.S, "holder", holder)
	slog.New(slog.NewTextHandler(&out, nil)).Info("text", "secret", holder.S, "holder", holder)
	if strings.Contains(out.String(), "hunter2") {
		t.Errorf("the secret is in %s", &out)
	}
}
