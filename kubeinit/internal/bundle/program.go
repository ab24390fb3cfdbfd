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
	layer, err := archiveOf(0o755, member{name, program})
	if err != nil {
		return nil, err
	}
	config := fmt.Appendf(nil, `{"architecture":%q,"os":"linux","config":{"Entrypoint":[%q]},"rootfs":{"type":"layers","diff_ids":["sha256:%x"]}}`,
		arch, "/"+name, sha256.Sum256(layer))
	manifest := fmt.Appendf(nil, `[{"Config":"config.json","RepoTags":[%q],"Layers":["layer.tar"]}]`, ref)
	return archiveOf(0o644, member{"config.json", config}, member{"manifest.json", manifest}, member{"layer.tar", layer})
}

type member struct {
	name string
	data []byte
}

func archiveOf(mode int64, members ...member) ([]byte, error) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, m := range members {
		headerErr := w.WriteHeader(&tar.Header{Name: m.name, Mode: mode, Size: int64(len(m.data))})
		if _, err := w.Write(m.data); headerErr != nil || err != nil {
			return nil, errors.Join(headerErr, err)
		}
	}
	err := w.Close()
	return b.Bytes(), err
}
