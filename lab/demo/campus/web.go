package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// The file is sent in chunks with pauses, so that its download takes 12 s or more.
const (
	chunks     = 600
	chunkSize  = 16 << 10
	chunkPause = 20 * time.Millisecond
)

const deniedPort = ":8080"

// newFile returns the endless content of the file, the same each time.
func newFile() *rand.ChaCha8 { return rand.NewChaCha8([32]byte{}) }

func greeting(server, client string) string { return server + " greets " + client }

func curl(args ...string) []string {
	return append([]string{"curl", "-qsSf", "--noproxy", "*"}, args...)
}

// serve runs a web server on a host until it is closed.
func serve(ctx context.Context, h *netlab.Host) (*http.Server, error) {
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		client, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprintln(w, greeting(h.Spec().Name, client))
	})
	mux.HandleFunc("/file", func(w http.ResponseWriter, _ *http.Request) {
		file, chunk := newFile(), make([]byte, chunkSize)
		for range chunks {
			_, _ = file.Read(chunk) // never fails
			if _, err := w.Write(chunk); err != nil {
				return
			}
			time.Sleep(chunkPause)
		}
	})
	server := &http.Server{Handler: mux, ReadHeaderTimeout: time.Minute}
	for _, port := range []string{":80", deniedPort} {
		l, err := h.Listen(ctx, "tcp4", port)
		if err != nil {
			return nil, errors.Join(err, server.Close())
		}
		go func() { _ = server.Serve(l) }() // ends with server
	}
	return server, nil
}

// download is a curl that fetches the file, and the check of its output.
type download struct {
	name  string
	file  *rand.ChaCha8
	began chan struct{} // closed at the first byte
	done  chan struct{}

	// Valid once done is closed.
	received int
	last     time.Time
	pause    time.Duration
	err      error
}

// startDownload returns when the first byte has arrived.
func startDownload(ctx context.Context, w *netlab.World, client, server host) (*download, error) {
	l := &download{name: client.name + " from " + server.name, file: newFile(), began: make(chan struct{}), done: make(chan struct{})}
	command := curl("--no-buffer", "--max-time", "60", server.fqdn()+"/file")
	cmd := w.Host(client.name).Command(ctx, command[0], command[1:]...)
	cmd.Stdout = l
	go func() { // ends with curl
		defer close(l.done)
		l.err = cmd.Run()
	}()
	select {
	case <-l.began:
		return l, nil
	case <-l.done:
		return nil, fmt.Errorf("%s: %w", l.name, l.wait())
	}
}

func (l *download) Write(b []byte) (int, error) {
	if l.last.IsZero() {
		close(l.began)
	} else {
		l.pause = max(l.pause, time.Since(l.last))
	}
	l.last = time.Now()
	want := make([]byte, len(b))
	if _, _ = l.file.Read(want); !bytes.Equal(b, want) {
		return 0, fmt.Errorf("wrong bytes after %d", l.received)
	}
	l.received += len(b)
	return len(b), nil
}

// wait returns why the file has not arrived whole.
func (l *download) wait() error {
	if <-l.done; l.err == nil && l.received != chunks*chunkSize {
		return fmt.Errorf("%d of %d bytes", l.received, chunks*chunkSize)
	}
	return l.err
}

func (l *download) ended() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}
