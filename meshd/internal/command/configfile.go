package command

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

// newFile is a file to create beside a configuration.
type newFile struct {
	name string
	data []byte
}

var errFileExists = errors.New("exists already")

// writeConfig writes a configuration to the file output, and its key files beside it. It creates the directories, and
// overwrites nothing. After an error, it removes the files that it has written.
func writeConfig(notes io.Writer, output string, config []byte, keys []newFile) (err error) {
	if err := os.MkdirAll(filepath.Dir(output), 0o750); err != nil {
		return err
	}
	var done []string
	defer func() {
		if err != nil {
			for _, name := range done {
				err = errors.Join(err, os.Remove(name))
			}
		}
	}()
	config = append([]byte(yamldoc.Modeline("meshd")), config...)
	mode := os.FileMode(0o644) // for the configuration, which is the first file
	for _, f := range append([]newFile{{filepath.Base(output), config}}, keys...) {
		name := filepath.Join(filepath.Dir(output), f.name)
		if err = os.MkdirAll(filepath.Dir(name), 0o750); err != nil {
			return err
		}
		if err = outfile.Create(name, f.data, mode); errors.Is(err, os.ErrExist) {
			return cli.Hint(fmt.Errorf("%s %w; nothing was written", name, errFileExists),
				"use another -o FILE, in an empty directory; then copy its entries and keys into the configuration that you have")
		}
		if err != nil {
			return err
		}
		done = append(done, name)
		mode = 0o600 // the remaining files are keys
	}
	for _, name := range done {
		fmt.Fprintf(notes, "wrote %s\n", name)
	}
	fmt.Fprintf(notes, "next: meshd check %s\n", textfmt.ShellWord(output))
	return nil
}

// configName returns what messages call a configuration.
func configName(c *conf.Config) string {
	if c.File == "" {
		return "the configuration (there is no " + defaultLocations().config + ")"
	}
	return c.File
}

// parseConfig reads a configuration without its key files, which the user may not be allowed to read.
// An empty file means the default file, or the default configuration if that file does not exist.
func parseConfig(cmd *cobra.Command, file string) (*conf.Config, error) {
	if file == stdio {
		b, err := readInput(cmd, file, conf.MaxSize)
		if err != nil {
			return nil, err
		}
		return conf.Parse(inputName(file), b)
	}
	name := file
	if name == "" {
		name = defaultLocations().config
	}
	b, err := readBounded(name, conf.MaxSize)
	if file == "" && errors.Is(err, os.ErrNotExist) {
		return conf.Default(), nil
	}
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	return conf.Parse(name, b)
}

// readBounded reads at most limit+1 bytes of a file. The extra byte lets a parser detect that the file is too large.
func readBounded(name string, limit int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit+1))
}
