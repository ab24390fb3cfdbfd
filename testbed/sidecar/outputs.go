package sidecar

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/spf13/cobra"
)

func newOutputs() *cobra.Command {
	var samples int
	cmd := &cobra.Command{
		Use:   "outputs",
		Short: "In a pod: write the files in " + OutputDir + " to standard output, as a tar archive",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return Volumes("/").Outputs(cmd.Context(), samples, cmd.OutOrStdout())
		},
	}
	cmd.Flags().IntVar(&samples, "samples", 0, "first wait until "+SamplesFile+" has this many lines")
	return cmd
}

// writeOutputs writes the regular files of dir to out, as a tar archive. Each file has the length that it had when it was
// opened. If files are missing or incomplete, the archive ends with SkippedFile, which names them.
func writeOutputs(dir fs.FS, out io.Writer) error {
	w := tar.NewWriter(out)
	var skipped bytes.Buffer
	// add writes one entry. If content is shorter than the size in the header, add fills the entry with zeros.
	add := func(name string, size int64, content io.Reader) error {
		if err := w.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o644}); err != nil {
			return err
		}
		n, _ := io.CopyN(w, content, size) // a read error shows as n < size, and the next write repeats an error of out
		if n < size {
			fmt.Fprintf(&skipped, "%s/%s shrank while it was collected, and has zeros after byte %d\n", OutputDir, name, n)
		}
		for zeros := make([]byte, 4096); n < size; n += int64(len(zeros)) {
			if _, err := w.Write(zeros[:min(size-n, int64(len(zeros)))]); err != nil {
				return err
			}
		}
		return nil
	}
	err := fs.WalkDir(dir, ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			return nil
		}
		if err == nil && (!d.Type().IsRegular() || name == SkippedFile) {
			err = errors.New("it is not a regular file, or has a reserved name")
		}
		var f fs.File
		var info fs.FileInfo
		if err == nil {
			f, err = dir.Open(name)
		}
		if err == nil {
			defer f.Close()
			info, err = f.Stat()
		}
		if err != nil {
			fmt.Fprintf(&skipped, "%s/%s is not collected: %v\n", OutputDir, name, err)
			return nil
		}
		return add(name, info.Size(), f)
	})
	if err == nil && skipped.Len() > 0 {
		err = add(SkippedFile, int64(skipped.Len()), &skipped)
	}
	return errors.Join(err, w.Close())
}
