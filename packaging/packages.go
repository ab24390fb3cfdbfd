package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/deb"
	contents "github.com/goreleaser/nfpm/v2/files"
	"github.com/goreleaser/nfpm/v2/rpm"
)

const (
	unitPath           = "lib/systemd/system/meshd.service"
	killSwitchUnitPath = "lib/systemd/system/meshd-killswitch.service"
)

// units returns the systemd units of meshd, for a binary that is installed at the path program.
func (r *release) units(program string) ([]file, error) {
	gateway, err := r.runBinary(meshd, "unit", "--program", program)
	if err != nil {
		return nil, err
	}
	killSwitch, err := r.runBinary(meshd, "unit", "--program", program, "--killswitch")
	return []file{{unitPath, 0o644, gateway}, {killSwitchUnitPath, 0o644, killSwitch}}, err
}

// packages adds the .deb and the .rpm. They have no meshd.yaml, because meshd needs none. As a conffile, it would also
// conflict with the meshd.yaml that a manual installation or kubeinit has written.
func (r *release) packages(prog program, p platform, files []file) error {
	if prog == meshd {
		units, err := r.units("/usr/bin/meshd")
		if err != nil {
			return err
		}
		files = slices.Concat(files, units)
	}
	names := archNames[p.arch]
	return errors.Join(
		r.nfpm(deb.Default, fmt.Sprintf("%s_%s_%s.deb", prog.name, r.version, names.deb), prog, names.deb, r.debianFiles(prog, files)),
		r.nfpm(rpm.DefaultRPM, fmt.Sprintf("%s-%s.%s.rpm", prog.name, r.version, names.rpm), prog, names.rpm, files),
	)
}

// debianFiles adapts files to the Debian policy. It moves the zsh completions, and adds a changelog and a lintian override.
func (r *release) debianFiles(prog program, files []file) []file {
	files = slices.Clone(files)
	for i, f := range files {
		files[i].path = strings.Replace(f.path, "zsh/site-functions", "zsh/vendor-completions", 1)
	}
	changelog := fmt.Sprintf("%s (%s) stable; urgency=medium\n\n  * NEWS.gz lists the changes.\n\n -- %s  %s\n",
		prog.name, strings.Replace(r.version, "-", "~", 1), maintainer, r.date.Format(time.RFC1123Z))
	overrides := "# Go without cgo.\n" + prog.name + ": statically-linked-binary\n"
	return append(files,
		file{"share/doc/" + prog.name + "/changelog.gz", 0o644, compress([]byte(changelog), gzip.BestCompression)},
		file{"share/lintian/overrides/" + prog.name, 0o644, []byte(overrides)},
	)
}

// nfpm adds one .deb or .rpm. It first writes the files to a temporary directory, because the library nfpm reads them from disk.
func (r *release) nfpm(format nfpm.Packager, name string, prog program, arch string, files []file) error {
	dir, err := os.MkdirTemp("", "packaging")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	info := r.packageInfo(prog, arch)
	info.Deb.Arch, info.RPM.Arch, info.RPM.BuildHost = arch, arch, "localhost"
	info.Deb.Fields = map[string]string{"Bugs": homepage + "/issues"}
	add := func(source, target, kind string, mode fs.FileMode) {
		info.Contents = append(info.Contents, r.content(source, target, kind, mode))
	}
	// The package lists the directories that belong to it alone, because rpm removes only the directories that a package lists.
	isOwn := func(dir string) bool { return strings.HasPrefix(dir, "share/doc/") || dir == "share/"+prog.name }
	listed := make(map[string]bool)
	for i, f := range files {
		for parent := path.Dir(f.path); isOwn(parent) && !listed[parent]; parent = path.Dir(parent) {
			listed[parent] = true
			add("", "/usr/"+parent, contents.TypeDir, 0o755)
		}
		if f.mode.Type() == os.ModeSymlink {
			add(string(f.data), "/usr/"+f.path, contents.TypeSymlink, f.mode.Perm())
			continue
		}
		source := filepath.Join(dir, fmt.Sprint(i))
		if err := os.WriteFile(source, f.data, 0o600); err != nil {
			return err
		}
		add(source, "/usr/"+f.path, contents.TypeFile, f.mode)
	}
	if prog == meshd {
		add("", "/etc/meshd", contents.TypeDir, 0o755)
		script := func(name string) string { return filepath.Join(r.source, "packaging", "scripts", name) }
		info.Scripts = nfpm.Scripts{PostInstall: script("postinstall"), PreRemove: script("preremove"), PostRemove: script("postremove")}
	}
	if prog == kubeinit {
		info.Recommends = []string{meshd.name} // kubeinit uploads meshd to hosts
	}
	return r.addPackage(format, name, info)
}

// packageInfo returns the fields that all package formats have.
func (r *release) packageInfo(prog program, arch string) *nfpm.Info {
	return &nfpm.Info{
		Name: prog.name, Version: r.version, Arch: arch, Platform: "linux", Section: "net", Priority: "optional", MTime: r.date,
		Description: prog.summary + "\n" + prog.description, Maintainer: maintainer, Homepage: homepage, License: licence, DisableGlobbing: true,
	}
}

func (r *release) content(source, target, kind string, mode fs.FileMode) *contents.Content {
	return &contents.Content{Source: source, Destination: target, Type: kind, FileInfo: &contents.ContentFileInfo{Mode: mode, MTime: r.date}}
}

// addPackage builds the package that info describes, and adds it to the release under name.
func (r *release) addPackage(format nfpm.Packager, name string, info *nfpm.Info) error {
	var b bytes.Buffer
	if err := format.Package(nfpm.WithDefaults(info), &b); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	r.out[name] = b.Bytes()
	return nil
}
