//go:build integration

package netlab

import (
	"io"
	"os"
	"strings"
	"testing"
	"time"
)

// A duplicate of the descriptor stands for the copy that a child process holds until its exec.
func TestClosedPortIsFreeForTheNextSocketAndProgram(t *testing.T) {
	w, err := Start(t.Context(), Reference())
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	h := w.Host("gw10")
	for _, open := range []func() (io.Closer, error){
		func() (io.Closer, error) { return h.Listen(t.Context(), "tcp", ":7") },
		func() (io.Closer, error) { return h.ListenPacket(t.Context(), "udp4", ":7") },
	} {
		for range 2 {
			socket, err := open()
			if err != nil {
				t.Fatal(err)
			}
			inherited, err := socket.(interface{ File() (*os.File, error) }).File()
			if err != nil {
				t.Fatal(err)
			}
			socket.Close()
			time.AfterFunc(200*time.Millisecond, func() { inherited.Close() })
		}
		if out, err := h.Run(t.Context(), "ss", "-Hlntu", "sport", "7"); err != nil || strings.TrimSpace(out) != "" {
			t.Errorf("a program finds the port in use: %s, %v", out, err)
		}
	}
}
