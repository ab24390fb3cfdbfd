package meshlab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// Build returns the path of the meshd under test: the variable MESHD, or else a program that Build compiles into dir.
func Build(ctx context.Context, dir string) (string, error) {
	if path := os.Getenv("MESHD"); path != "" {
		return filepath.Abs(path)
	}
	path := filepath.Join(dir, "meshd")
	cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-o", path, "github.com/planetmesh/planetmesh/meshd")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if text, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build meshd: %w\n%s", err, text)
	}
	return path, nil
}

// LogEnd is the end of what a process said, for an error; nil if there is none.
func LogEnd(name string, p *netlab.Process) error {
	if p == nil {
		return nil
	}
	text := p.Log()
	return fmt.Errorf("log of %s: …%s", name, text[max(0, len(text)-2000):])
}
