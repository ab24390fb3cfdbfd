package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// zip adds the archive of a program for Windows. It has no directories.
func (r *release) zip(prog program, p platform) error {
	var b bytes.Buffer
	var errs []error
	w := zip.NewWriter(&b)
	// add returns a function that takes the content and an error, so that the results of a call can be passed directly.
	add := func(name string) func([]byte, error) {
		return func(data []byte, readErr error) {
			f, err := w.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: r.date})
			if err == nil {
				_, err = f.Write(data)
			}
			errs = append(errs, readErr, err)
		}
	}
	add(prog.name + ".exe")(os.ReadFile(r.binary(prog, p)))
	add("LICENSE.txt")(os.ReadFile(filepath.Join(r.source, "LICENSE")))
	add(noticesFile + ".txt")(r.notices(prog, p))
	errs = append(errs, w.Close())
	r.out[fmt.Sprintf("%s_%s_%s_%s.zip", prog.name, r.version, p.os, p.arch)] = b.Bytes()
	return errors.Join(errs...)
}
