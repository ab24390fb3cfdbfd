// Package registry brings a user's images to the nodes without an outside registry. A pod in the user's namespace stores
// the blobs, and the agent of each node offers them to the container runtime on the loopback address. Everything is
// addressed by its digest, which the runtime verifies, so no user can replace an image. docs/reference/experiments.md has the design.
package registry

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

const (
	// Port is the TCP port of the pod, and of the agent on its node's loopback address.
	Port = 17948
	// Dir is the volume of the pod.
	Dir = "/images"
	// BlobDir has the blobs in an OCI image layout (image-spec, image-layout.md).
	BlobDir = "blobs/sha256/"
)

var isSHA256 = regexp.MustCompile(`^[0-9a-f]{64}$`).MatchString

// Commands returns the subcommands of planet-agent that run in the pod.
func Commands() []*cobra.Command {
	return []*cobra.Command{{
		Use:   "serve-images",
		Short: fmt.Sprintf("In a pod: serve the blobs in %s on TCP port %d", Dir, Port),
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			listener, err := net.Listen("tcp", fmt.Sprint(":", Port))
			if err != nil {
				return err
			}
			return serve(cmd.Context(), listener, Store(Dir))
		},
	}, {
		Use:   "receive-image",
		Short: "In a pod: store the blobs of the OCI image layout on standard input, and print their number",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			n, err := Store(Dir).Receive(cmd.InOrStdin())
			if err == nil {
				_, err = fmt.Fprintln(cmd.OutOrStdout(), n)
			}
			return err
		},
	}}
}

// serve serves HTTP until ctx ends, and then returns nil.
func serve(ctx context.Context, listener net.Listener, handler http.Handler) error {
	server := &http.Server{Handler: handler, ReadTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// Store is a directory whose files are named by their SHA-256 hash.
type Store string

// Path returns the file of a blob.
func (s Store) Path(hash string) string { return filepath.Join(string(s), hash) }

// Add stores the output of write as a blob, and returns the blob's hash and size.
func (s Store) Add(write func(io.Writer) error) (hash string, size int64, err error) {
	f, err := os.CreateTemp(string(s), "new")
	if err != nil {
		return "", 0, err
	}
	defer func() { _ = os.Remove(f.Name()) }() // after the rename, no such file exists
	sum := sha256.New()
	err = write(io.MultiWriter(f, sum))
	size, seekErr := f.Seek(0, io.SeekCurrent)
	if err := errors.Join(err, seekErr, f.Close()); err != nil {
		return "", 0, err
	}
	hash = fmt.Sprintf("%x", sum.Sum(nil))
	return hash, size, os.Rename(f.Name(), s.Path(hash))
}

// Receive stores the blobs of an OCI image layout in a tar archive, and returns their number.
func (s Store) Receive(layout io.Reader) (blobs int, _ error) {
	for r := tar.NewReader(layout); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return blobs, nil
		} else if err != nil {
			return blobs, err
		}
		want, isBlob := strings.CutPrefix(h.Name, BlobDir)
		if !isBlob {
			continue
		}
		got, _, err := s.Add(func(w io.Writer) error {
			_, err := io.Copy(w, r)
			return err
		})
		if err != nil {
			return blobs, err
		}
		if got != want {
			return blobs, fmt.Errorf("%.100q has the digest sha256:%s", h.Name, got)
		}
		blobs++
	}
}

// ServeHTTP serves /HASH. It has no list of the blobs, and takes no uploads.
func (s Store) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	hash := strings.TrimPrefix(r.URL.Path, "/")
	isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
	if !isSHA256(hash) || !isRead {
		http.NotFound(w, r)
		return
	}
	http.ServeFile(w, r, s.Path(hash))
}
