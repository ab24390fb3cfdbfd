//go:build linux

package kubelab

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

// BinariesVariable is the environment variable that names a folder with prebuilt programs. The laboratory builds only the
// programs that the folder lacks. The folder must have all programs of Kubernetes itself, in any patch release of a minor
// version that the laboratory knows. The laboratory builds the other minor versions. Dynamically linked programs get the
// libraries of the machines' Debian.
const BinariesVariable = "KUBE_BIN_DIR"

// goFlags make builds static and repeatable. A small machine can compile two packages at a time. The compiler
// makes nothing for debuggers, which the linker would throw away, and collects its garbage seldom.
var goFlags = []string{
	"CGO_ENABLED=0", "GOTOOLCHAIN=local", "GOWORK=off", "GOGC=400",
	"GOFLAGS=-p=2 -buildvcs=false -trimpath -mod=readonly -gcflags=all=-dwarf=false",
}

// modulePath is that of the module that this package is part of.
const modulePath = "github.com/planetmesh/planetmesh"

// sourceFolder is where this package's files are, which are needed for building. It is found from the working directory.
func sourceFolder(ctx context.Context, c cache) (string, error) {
	out, err := c.run(ctx, "", nil, "go", "list", "-m", "-f", "{{.Dir}}", modulePath)
	if err != nil {
		return "", fmt.Errorf("find the sources of the laboratory, which needs them: %w", err)
	}
	return filepath.Join(strings.TrimSpace(out), "lab", "kubelab"), nil
}

// programs returns the folder of the cache that has the programs of a release. prebuilt has the paths of the programs that are
// not to be built.
func (c cache) programs(ctx context.Context, source string, r release, prebuilt map[string]string) (string, error) {
	recipe := []string{runtime.Version(), runtime.GOARCH, r.stamp(), strings.Join(goFlags, " ")}
	modules := slices.Sorted(maps.Keys(r.programs))
	for _, module := range modules {
		content, err := moduleContent(filepath.Join(source, "mod", module))
		if err != nil {
			return "", err
		}
		recipe = append(recipe, content, fmt.Sprint(r.programs[module]))
	}
	for _, name := range slices.Sorted(maps.Keys(prebuilt)) {
		info, err := os.Stat(prebuilt[name])
		if err != nil {
			return "", err
		}
		recipe = append(recipe, fmt.Sprint(name, " ", info.Size(), " ", info.ModTime().UnixNano()))
	}
	return c.entry("bin", "the programs of Kubernetes "+r.version+" (up to 20 minutes with an empty build cache)", recipe, func(dir string) error {
		for _, module := range modules {
			for _, p := range r.programs[module] {
				var err error
				if file := prebuilt[p.name]; file != "" {
					err = clone(file, filepath.Join(dir, p.name))
				} else {
					c.logf("building %s", p.name)
					err = c.build(ctx, filepath.Join(source, "mod", module), p, r.stamp(), dir)
				}
				if err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// prebuilt returns the paths of the release's programs that the folder KUBE_BIN_DIR has, and their version of Kubernetes.
func (c cache) prebuilt(ctx context.Context, r release) (paths map[string]string, version string, err error) {
	dir := os.Getenv(BinariesVariable)
	if dir == "" {
		return nil, r.version, nil
	}
	paths = map[string]string{}
	for _, name := range r.names() {
		switch file, err := filepath.EvalSymlinks(filepath.Join(dir, name)); {
		case err == nil:
			if paths[name], err = filepath.Abs(file); err != nil {
				return nil, "", err
			}
		case !errors.Is(err, fs.ErrNotExist):
			return nil, "", err
		case slices.ContainsFunc(kubernetes, func(p program) bool { return p.name == name }):
			return nil, "", fmt.Errorf("%s=%s lacks %s", BinariesVariable, dir, name)
		}
	}
	if version, err = c.run(ctx, "", nil, paths["kubeadm"], "version", "-o", "short"); err != nil {
		return nil, "", err
	}
	version = strings.TrimSpace(version)
	supplied := func(r release) bool { return strings.HasPrefix(version, "v"+r.minor+".") }
	switch {
	case supplied(r):
		return paths, version, nil
	case slices.ContainsFunc(releases, supplied): // the suites of make test-all need several releases
		c.logf("%s has Kubernetes %s, so the laboratory uses its own build of %s", BinariesVariable, version, r.version)
		return nil, r.version, nil
	}
	return nil, "", fmt.Errorf("%s=%s has Kubernetes %s, the laboratory runs %s", BinariesVariable, dir, version, r.minor)
}

func (c cache) build(ctx context.Context, module string, p program, ldflags, dir string) error {
	_, err := c.run(ctx, module, goFlags, "go", "build", "-ldflags", ldflags, "-o", filepath.Join(dir, p.name), p.pkg)
	return err
}

// own builds the laboratory's own programs: those that run in pods, and labinit. The go command knows when there is nothing
// to do.
func (c cache) own(ctx context.Context, source string) (dir string, err error) {
	dir = filepath.Join(c.dir, "own")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	for _, p := range guests {
		if err := c.build(ctx, filepath.Join(source, "mod", "guest"), p, "-s -w", dir); err != nil {
			return "", err
		}
	}
	// The image of etcd has it beside etcdctl. etcdutl is not part of a release, where one change relinks all programs.
	if err := c.build(ctx, filepath.Join(source, "mod", "etcdutl36"), program{"etcdutl", "go.etcd.io/etcd/etcdutl/v3"}, "-s -w", dir); err != nil {
		return "", err
	}
	return dir, errors.Join(
		c.build(ctx, source, program{"labinit", "./labinit"}, "-s -w", dir),
		c.build(ctx, source, program{"pause", "./pause"}, "-s -w", dir),
	)
}

// moduleContent is the text of all files of a small module, with their names.
func moduleContent(dir string) (string, error) {
	var b strings.Builder
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		fmt.Fprintf(&b, "%s %d\n%s", strings.TrimPrefix(path, dir), len(data), data)
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("module of the laboratory: %w", err)
	}
	return b.String(), err
}
