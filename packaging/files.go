package main

import (
	"bytes"
	"compress/gzip"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
)

// file is a file of a package or an archive. In a package, its path is relative to /usr.
type file struct {
	path string
	mode fs.FileMode
	data []byte // the content, or the target of a symbolic link
}

// schemas has the JSON schemas of the files that each program reads.
var schemas = map[string][]string{
	meshd.name:         {"meshd.json", "organisation.json"},
	kubeinit.name:      {"inventory.json"},
	kubectlPlanet.name: {"experiment.json"},
}

// files returns what every format installs for a program.
func (r *release) files(prog program, p platform) ([]file, error) {
	var files []file
	var errs []error
	// add returns a function that takes the content and an error, so that the results of a call can be passed directly.
	add := func(path string, mode fs.FileMode) func([]byte, error) {
		return func(data []byte, err error) {
			files = append(files, file{path, mode, data})
			errs = append(errs, err)
		}
	}
	name := prog.name
	doc := "share/doc/" + prog.name + "/"
	add("bin/"+name, 0o755)(os.ReadFile(r.binary(prog, p)))
	if prog == kubectlPlanet {
		add("bin/planet", fs.ModeSymlink|0o777)([]byte(name), nil)
	}
	if prog == kubeinit && p.runsNodes() {
		add("bin/"+planetAgent.name, 0o755)(os.ReadFile(r.binary(planetAgent, p)))
	}
	// The notices of planet-agent come with kubeinit on every platform, because its tarball may have the agent for other platforms.
	if i := slices.IndexFunc(r.platforms, platform.runsNodes); prog == kubeinit && i >= 0 {
		add(doc+noticesFile+"-"+planetAgent.name, 0o644)(r.notices(planetAgent, r.platforms[i]))
	}
	if prog.section != "" {
		add("share/bash-completion/completions/"+name, 0o644)(r.runBinary(prog, "completion", "bash"))
		add("share/zsh/site-functions/_"+name, 0o644)(r.runBinary(prog, "completion", "zsh"))
		add("share/fish/vendor_completions.d/"+name+".fish", 0o644)(r.runBinary(prog, "completion", "fish"))
		manPath := fmt.Sprintf("share/man/man%s/%s.%[1]s.gz", prog.section, name)
		add(manPath, 0o644)(r.manPage(name, prog.section, prog.summary, "reference/"+name+"-commands.md"))
	}
	if prog == meshd {
		add("share/man/man5/meshd.yaml.5.gz", 0o644)(r.manPage("meshd.yaml", "5", "configuration of meshd", "reference/configuration.md"))
		pages, err := r.manual(doc)
		files = append(files, pages...)
		errs = append(errs, err)
	}
	for _, schema := range schemas[name] {
		add("share/"+name+"/"+schema, 0o644)(os.ReadFile(filepath.Join(r.source, "docs/schemas", schema)))
	}
	add(doc+"copyright", 0o644)([]byte(copyright), nil)
	add(doc+noticesFile, 0o644)(r.notices(prog, p))
	changes, err := os.ReadFile(filepath.Join(r.source, "CHANGELOG.md"))
	add(doc+"NEWS.gz", 0o644)(compress(changes, gzip.BestCompression), err)
	return files, errors.Join(errs...)
}

// compress returns gzip data without name and time.
func compress(data []byte, level int) []byte {
	var b bytes.Buffer
	w, _ := gzip.NewWriterLevel(&b, level) // the level is valid, and a buffer does not fail
	_, _ = w.Write(data)
	_ = w.Close()
	return b.Bytes()
}

var licenceFile = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice)(\.md|\.txt|-.*)?$`)

const noticesFile = "third-party-notices"

const copyright = "Planetmesh, " + homepage + `
Copyright The Planetmesh authors

Licensed under the Apache License, Version 2.0. On Debian systems its text is in
/usr/share/common-licenses/Apache-2.0. The licences of the other software in the
program are in the file ` + noticesFile + ".\n"

// dependencies returns the modules in a binary, without the nested modules of this repository. A nested module has no
// version or licence file of its own.
func dependencies(info *buildinfo.BuildInfo) []*debug.Module {
	return slices.DeleteFunc(slices.Clone(info.Deps), func(m *debug.Module) bool {
		return strings.HasPrefix(m.Path, "github.com/planetmesh/planetmesh/")
	})
}

// notices returns the licences and notices of Go and of every module in the binary.
func (r *release) notices(prog program, p platform) ([]byte, error) {
	info, err := buildinfo.ReadFile(r.binary(prog, p))
	if err != nil {
		return nil, err
	}
	modules, err := r.moduleDirs(prog, info)
	if err != nil {
		return nil, err
	}
	root, err := output(exec.Command("go", "env", "GOROOT"))
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	fmt.Fprintln(&b, prog.name, "contains the following software.")
	for line := range strings.Lines("Go " + string(root) + string(modules)) { // each line is "NAME DIRECTORY"
		module, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}
		before := b.Len()
		for _, e := range entries {
			if e.IsDir() || !licenceFile.MatchString(e.Name()) {
				continue
			}
			text, err := os.ReadFile(filepath.Join(dir, e.Name()))
			if err != nil {
				return nil, err
			}
			fmt.Fprintf(&b, "\n==== %s: %s\n\n%s", module, e.Name(), text)
		}
		if b.Len() == before {
			return nil, fmt.Errorf("%s has no licence file in %s", module, dir)
		}
		if module == cipherModule && p.arch == "arm" {
			text, err := leadingComment(filepath.Join(dir, cryptogamsFile))
			if err != nil {
				return nil, err
			}
			fmt.Fprintf(&b, "\n==== %s: %s\n\n%s\n", module, cryptogamsFile, text)
		}
	}
	return b.Bytes(), nil
}

// moduleDirs returns a line "PATH DIRECTORY" for each dependency of a binary. The directory has the module's source.
func (r *release) moduleDirs(prog program, info *buildinfo.BuildInfo) ([]byte, error) {
	mainModule := r.source
	if prog == planetAgent {
		mainModule = filepath.Join(r.source, "kubeinit", planetAgent.name)
	}
	list := exec.Command("go", "list", "-C", mainModule, "-m", "-f", "{{.Path}} {{.Dir}}")
	for _, m := range dependencies(info) {
		query := m.Path
		if m.Path == cipherModule { // .ci/with-ssse3 selects another version than go.mod
			query += "@" + m.Version
		}
		list.Args = append(list.Args, query)
	}
	return output(list)
}

// The cipher for ARMv7 derives from CRYPTOGAMS, whose licence must accompany a binary and is in no licence file.
const (
	cipherModule   = "github.com/tailscale/wireguard-go"
	cryptogamsFile = "tsasm/arm/chacha20/chacha20_arm.s"
)

// leadingComment returns the licence with which a source file begins.
func leadingComment(path string) (string, error) {
	source, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	comment, _, _ := strings.Cut(string(source), "\n\n")
	if !strings.Contains(comment, "Copyright") {
		return "", fmt.Errorf("%s does not begin with a licence", path)
	}
	return comment, nil
}
