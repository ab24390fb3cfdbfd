package sidecar

import (
	"bytes"
	"context"
	"io"
	"os"
	"time"
)

// Volumes gives a process outside a pod the commands that need only the pod's files. Its value is a directory that has
// RunDir and OutputDir. The pod controls their content, so the mount of the directory must not follow symbolic links.
type Volumes string

// Create creates the files that the containers share, except RunProgram.
func (v Volumes) Create() error { return volumes(v).create() }

// Record does what the command record does: it stores each Control from in, and writes the new bytes of the files to out.
func (v Volumes) Record(ctx context.Context, offsets map[string]int64, in io.Reader, out io.Writer) error {
	return volumes(v).record(ctx, offsets, in, out)
}

// Outputs does what the command outputs does: it waits until SamplesFile has this many samples, and then writes the files in
// OutputDir to out, as a tar archive.
func (v Volumes) Outputs(ctx context.Context, samples int, out io.Writer) error {
	// A run may end before its network has been measured. After the timeout, fewer samples have to do.
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	_ = poll(ctx, func() (bool, error) {
		text, _ := os.ReadFile(volumes(v).outputPath(SamplesFile)) // a missing file has no samples
		return bytes.Count(text, []byte("\n")) >= samples, nil
	})
	return writeOutputs(os.DirFS(volumes(v).outputPath(".")), out)
}
