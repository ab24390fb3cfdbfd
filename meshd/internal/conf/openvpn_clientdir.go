package conf

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
)

// ClientDir identifies the content of OpenVPN's client-config-dir at the time of an import. The import has copied the
// clients' settings into meshd.yaml, so later edits in the directory have no effect. The digest lets meshd doctor warn of them.
type ClientDir struct {
	Path, Digest string
}

// ReadClientDir computes the digest of the regular files in a directory.
func ReadClientDir(path string) (ClientDir, error) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return ClientDir{}, err
	}
	sum := sha256.New()
	for _, entry := range entries {
		file := filepath.Join(path, entry.Name())
		if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
			continue
		}
		text, err := serverconf.ReadFile(file)
		if err != nil {
			return ClientDir{}, err
		}
		fmt.Fprintf(sum, "%q %q\n", entry.Name(), text)
	}
	return ClientDir{path, hex.EncodeToString(sum.Sum(nil)[:6])}, nil
}

// clientDir reads the key server.imported.
func (p *parser) clientDir(out *ClientDir) yamldoc.Read {
	const want = `"dir:" and "digest:", as an import has written them`
	return func(n *yaml.Node, field string) {
		p.Mapping(n, field, want,
			yamldoc.Required("dir", want, p.Path(&out.Path)),
			yamldoc.Required("digest", want, p.Matched(&out.Digest, want, func(text string) bool { return text != "" })),
		)
	}
}
