package conf

import (
	"os"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
)

// NamedFiles returns the files and directories that the configuration file of c names, also through an OpenVPN file.
// Some of them may not exist yet.
func NamedFiles(c *Config) ([]string, error) {
	if c.File == "" {
		return nil, nil
	}
	text, err := os.ReadFile(c.File)
	if err != nil {
		return nil, err
	}
	p := &parser{Reader: yamldoc.Reader{Report: yamldoc.Report{File: c.File}}, files: noFiles}
	if root := p.Document(text, "a configuration"); root != nil {
		p.config(Default(), root)
	}
	paths := p.Paths
	for _, o := range c.OpenVPN {
		if original := o.Original(); original != nil {
			paths = append(paths, serverconf.Read(original.Source).Files()...)
		}
	}
	return paths, p.Err()
}
