package sidecar

import (
	"archive/tar"
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/spf13/cobra"
)

func newOutputs() *cobra.Command {
	var samples int
	cmd := &cobra.Command{
		Use:   "outputs",
		Short: "In a pod: write the files in " + OutputDir + " to standard output, as a tar archive",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// A run may end before its network has been measured. After the timeout, fewer samples have to do.
			ctx, cancel := context.WithTimeout(cmd.Context(), 20*time.Second)
			defer cancel()
			_ = poll(ctx, func() (bool, error) {
				text, _ := os.ReadFile(OutputDir + "/" + SamplesFile)
				return bytes.Count(text, []byte("\n")) >= samples, nil
			})
			return writeOutputs(os.DirFS(OutputDir), cmd.OutOrStdout(), cmd.ErrOrStderr())
		},
	}
	cmd.Flags().IntVar(&samples, "samples", 0, "first wait until "+SamplesFile+" has this many lines")
	return cmd
}

// writeOutputs writes the regular files, each as long as it was when it was opened, and names the others.
func writeOutputs(dir fs.FS, out, warnings io.Writer) error {
	w := tar.NewWriter(out)
	err := fs.WalkDir(dir, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		if !d.Type().IsRegular() {
			fmt.Fprintf(warnings, "%s/%s is not collected: it is not a regular file\n", OutputDir, name)
			return nil
		}
		f, err := dir.Open(name)
		if err != nil {
			return err
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil {
			return err
		}
		if err := w.WriteHeader(&tar.Header{Name: name, Size: info.Size(), Mode: 0o644}); err != nil {
			return err
		}
		_, err = io.CopyN(w, f, info.Size())
		return err
	})
	if err != nil {
		return err
	}
	return w.Close()
}
