package ctl

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/netcopy"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// ErrNotRunning says that no daemon answers on the socket.
var ErrNotRunning = errors.New("meshd is not running here")

// ErrOldDaemon says that the daemon does not know a request, or a field of it.
var ErrOldDaemon = errors.New("restart meshd: the running daemon is older than this command")

// clientGrace is how much longer a client waits than an answer may take.
const clientGrace = 5 * time.Second

// maxAnswer bounds what is read of an answer: the status of 4,096 gateways
// with full records, about 4 KiB each, doubled.
const maxAnswer = 32 << 20

// Error is what the daemon answered instead of a result.
type Error struct {
	Status  int    // the HTTP status code
	Message string // the error line
	Hint    string // what to type or do next; empty means none
}

// Error is the message.
func (e *Error) Error() string { return e.Message }

// Client sends requests to the daemon of one run directory. Its methods return ErrNotRunning, ErrOldDaemon,
// fs.ErrPermission, *Error, or a transport error. It is safe for concurrent use.
type Client struct {
	path string
	http *http.Client
}

// NewClient is a client of the daemon whose run directory is dir. It does not
// connect yet.
func NewClient(dir string) *Client {
	path := filepath.Join(dir, socketName)
	return &Client{path: path, http: &http.Client{Transport: &http.Transport{
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx, path) },
		DisableKeepAlives: true,
	}}}
}

// startGrace is how long a client waits for a daemon that is starting. A command that is pasted right after "meshd run &"
// would otherwise find no socket. A short wait suffices, because the daemon listens before it does anything else.
const startGrace = time.Second

// dial connects to the socket, and tries again while a daemon may be starting.
func dial(ctx context.Context, path string) (net.Conn, error) {
	var d net.Dialer
	for end := time.Now().Add(startGrace); ; {
		conn, err := d.DialContext(ctx, "unix", path)
		if err == nil || !isAbsent(err) || time.Now().After(end) {
			return conn, err
		}
		select {
		case <-ctx.Done():
			return nil, err
		case <-time.After(startGrace / 20):
		}
	}
}

// isAbsent reports whether no process listens on a socket.
func isAbsent(err error) bool {
	const wsaenetdown = syscall.Errno(10050) // Windows' error for a socket in a missing directory
	return errors.Is(err, fs.ErrNotExist) || netcopy.IsRefused(err) || errors.Is(err, wsaenetdown)
}

// About is short for GetAbout.Do.
func (c *Client) About(ctx context.Context) (About, error) { return GetAbout.Do(ctx, c, None{}) }

// Status is short for GetStatus.Do, without the findings of peers.
func (c *Client) Status(ctx context.Context) (Status, error) {
	return GetStatus.Do(ctx, c, StatusRequest{})
}

// Diagnose is short for Diagnose.Do.
func (c *Client) Diagnose(ctx context.Context, req DiagnoseRequest) (core.Diagnosis, error) {
	return Diagnose.Do(ctx, c, req)
}

// HasSocket reports whether the socket exists, so that a daemon may be running. Unlike a request, it does not wait for
// a daemon that is starting.
func (c *Client) HasSocket() bool {
	_, err := os.Lstat(c.path)
	return err == nil
}

// Events calls f with every future event, until ctx ends, f returns an error, or the daemon stops.
// It returns nil if the daemon stops.
func (c *Client) Events(ctx context.Context, f func(core.Event) error) error {
	resp, err := c.send(ctx, http.MethodGet, "/v1/events", nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	dec := json.NewDecoder(resp.Body)
	for {
		var e core.Event
		if err := dec.Decode(&e); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return c.explain(err)
		}
		if err := f(e); err != nil {
			return err
		}
	}
}

// do sends a request and decodes its answer into out.
func (c *Client) do(ctx context.Context, method, path string, in, out any) error {
	resp, err := c.send(ctx, method, path, in)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxAnswer)).Decode(out); err != nil {
		return c.explain(err)
	}
	return nil
}

// send returns a successful response, or the error that the daemon gave.
func (c *Client) send(ctx context.Context, method, path string, in any) (*http.Response, error) {
	var body io.Reader
	if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://meshd"+path, body)
	if err != nil {
		return nil, err
	}
	if in != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.explain(err)
	}
	if resp.StatusCode == http.StatusOK {
		return resp, nil
	}
	defer resp.Body.Close()
	var f failure
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxBody)).Decode(&f); err != nil || f.Error == "" {
		f.Error = "meshd answered " + resp.Status
	}
	// After an upgrade without a restart, this command may use a route or a field that the running daemon lacks.
	unknownRoute := resp.StatusCode == http.StatusNotFound && strings.HasPrefix(f.Error, noSuchRequest)
	unknownField := resp.StatusCode == http.StatusBadRequest && strings.HasPrefix(f.Error, noSuchField)
	if unknownRoute || unknownField {
		return nil, fmt.Errorf("%w (%s)", ErrOldDaemon, f.Error)
	}
	return nil, &Error{Status: resp.StatusCode, Message: f.Error, Hint: f.Hint}
}

// explain translates a connection error into a message for the user.
func (c *Client) explain(err error) error {
	switch {
	case isAbsent(err):
		return fmt.Errorf("%w (no process listens on %s)", ErrNotRunning, c.path)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("control socket %s: %w", c.path, fs.ErrPermission)
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("meshd does not answer on %s", c.path)
	case errors.Is(err, context.Canceled):
		return err
	}
	return fmt.Errorf("control socket %s: %w", c.path, err)
}
