package bundle

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
)

// ProgramImage returns the archive of an image whose only file and entry point is the static program /name, in the form
// that docker save writes. The same arguments give the same bytes.
func ProgramImage(ref, arch, name string, program []byte) ([]byte, error) {
	layer, err := tarOf(0o755, tarFile{name, program})
	if err != nil {
		return nil, err
	}
	config := fmt.Appendf(nil, `{"architecture":%q,"os":"linux","config":{"Entrypoint":[%q]},"rootfs":{"type":"layers","diff_ids":["sha256:%x"]}}`,
		arch, "/"+name, sha256.Sum256(layer))
	manifest := fmt.Appendf(nil, `[{"Config":"config.json","RepoTags":[%q],"Layers":["layer.tar"]}]`, ref)
	return tarOf(0o644, tarFile{"config.json", config}, tarFile{"manifest.json", manifest}, tarFile{"layer.tar", layer})
}

type tarFile struct {
	name string
	data []byte
}

// tarOf returns a tar archive of the files, which all get the same mode.
func tarOf(mode int64, files ...tarFile) ([]byte, error) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, f := range files {
		headerErr := w.WriteHeader(&tar.Header{Name: f.name, Mode: mode, Size: int64(len(f.data))})
		_, writeErr := w.Write(f.data)
		if err := errors.Join(headerErr, writeErr); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return b.Bytes(), err
}
