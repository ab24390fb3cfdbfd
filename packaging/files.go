package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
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

// files returns what the tarball, the .deb and the .rpm all install for a program: binaries, shell completions, man pages,
// schemas and licences.
func (r *release) files(prog program, p platform) ([]file, error) {
	var files []file
	var errs []error
	// add(path, mode)(content, err) appends a file, and collects the error. With this form, the two results of a call such as
	// os.ReadFile can be passed directly.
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
	// kubeinit comes with the licence notices of planet-agent on every platform, because its tarball may have the agent for
	// other platforms. The notices are taken from the agent of the first platform that has an agent.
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
