// Packaging turns the binaries that make dist has built into the files of a release: .deb, .rpm and OpenWrt packages, tarballs,
// zip files, container images, SBOMs and checksums. The output depends only on the binaries, the source tree and -date.
//
//	packaging -source DIR -bin DIR -out DIR -date RFC3339 OS/ARCH...
//
// The binaries are in BIN/OS-ARCH. Packaging runs the binaries for this machine to get the version, the systemd units and
// the shell completions.
//
// The programs are meshd (the VPN gateway), kubeinit (the cluster installer), kubectl-planet (the kubectl plug-in for
// experiments) and planet-agent (the network emulator in a cluster). The type release holds the input. Each of its methods
// for a format "adds" files: it stores them in release.out, and all files are written at the end.
package main

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"
)

const (
	homepage = "https://github.com/planetmesh/planetmesh"
	// Debian requires an address, but the project has no mailbox, as the domain .invalid shows (RFC 2606).
	// The package's field Bugs says where to write.
	maintainer = "Planetmesh project <no-mailbox@planetmesh.invalid>"
	licence    = "Apache-2.0"
)

// program is a command that gets a package.
type program struct {
	// section is the section of the man page. A program without a section gets no man page and no shell completions.
	name, section, summary, description string
}

var (
	meshd = program{
		"meshd", "8", "site-to-site mesh VPN on WireGuard",
		"The gateway daemon and command line of Planetmesh. It joins the LANs of many\nsites into one routed network, without a central server.",
	}
	kubeinit = program{
		"kubeinit", "1", "kubeadm installer for Kubernetes clusters across sites",
		"It builds and upgrades one cluster on servers in several sites, over SSH, from\nan inventory file. The sites are connected by Planetmesh.",
	}
	kubectlPlanet = program{
		"kubectl-planet", "", "kubectl plug-in that runs experiments on an emulated network",
		"It runs a workload under a Planet resource for each combination of parameters,\ncollects the results, and repeats an experiment from its archive.",
	}
	// planetAgent has an image, and is part of kubeinit's package.
	planetAgent = program{name: "planet-agent", summary: "agent and controller of the Planet resource"}
)

// platform is a GOOS and a GOARCH.
type platform struct{ os, arch string }

// runsNodes reports whether the platform can be a node of a cluster, because Kubernetes has builds for it.
func (p platform) runsNodes() bool {
	return p.os == "linux" && (p.arch == "amd64" || p.arch == "arm64")
}

// isRouter reports whether the platform is supported only for routers. It gets only the tarball and the OpenWrt packages
// of meshd.
func (p platform) isRouter() bool {
	return p.os == "linux" && (p.arch == "mips" || p.arch == "mipsle" || p.arch == "riscv64")
}

// archNames are Debian's and RPM's names of a GOARCH; arm is ARMv7.
var archNames = map[string]struct{ deb, rpm string }{"amd64": {"amd64", "x86_64"}, "arm64": {"arm64", "aarch64"}, "arm": {"armhf", "armv7hl"}}

// releasable are the platforms that a release can have.
var releasable = []string{"linux/amd64", "linux/arm64", "linux/arm", "linux/mips", "linux/mipsle", "linux/riscv64", "darwin/amd64", "darwin/arm64", "windows/amd64"}

func parsePlatform(text string) (platform, error) {
	system, arch, _ := strings.Cut(text, "/")
	if !slices.Contains(releasable, text) {
		return platform{}, fmt.Errorf("platform %q; want one of %s", text, strings.Join(releasable, ", "))
	}
	return platform{system, arch}, nil
}

// release has the input of all formats, and collects their output in memory. The method for each format adds its files
// to out, and write stores them at the end.
type release struct {
	source, bin string    // the directories of the source tree and of the binaries
	version     string    // as meshd --version prints it
	date        time.Time // the time of all files
	platforms   []platform
	onlyMeshd   bool
	out         map[string][]byte // the files of the release, by name
}

func main() {
	r := &release{out: make(map[string][]byte)}
	flag.StringVar(&r.source, "source", "..", "`DIR` of the source tree")
	flag.StringVar(&r.bin, "bin", "", "`DIR` with the binaries")
	flag.TextVar(&r.date, "date", time.Time{}, "`TIME` of all files")
	flag.BoolVar(&r.onlyMeshd, "only-meshd", false, "leave out the other programs")
	out := flag.String("out", "", "`DIR` for the release")
	flag.Parse()
	if err := r.run(flag.Args(), *out); err != nil {
		fmt.Fprintln(os.Stderr, "packaging:", err)
		os.Exit(1)
	}
}

// run builds the release for the platforms, and writes it to the directory out.
func (r *release) run(platforms []string, out string) error {
	r.date = r.date.UTC()
	if r.date.IsZero() || r.bin == "" || out == "" || len(platforms) == 0 {
		return errors.New("want -bin, -out, -date and at least one platform")
	}
	for _, text := range slices.Compact(slices.Sorted(slices.Values(platforms))) {
		p, err := parsePlatform(text)
		if err != nil {
			return err
		}
		r.platforms = append(r.platforms, p)
	}
	line, err := r.runBinary(meshd, "--version")
	if err != nil {
		return err
	}
	// The line reads "... VERSION (commit ...", so the version is the word before the first parenthesis.
	words := strings.Fields(string(line))
	i := slices.IndexFunc(words, func(w string) bool { return strings.HasPrefix(w, "(") })
	if i < 1 {
		return fmt.Errorf("no version in %q", line)
	}
	r.version = words[i-1]
	for _, p := range r.platforms {
		if err := r.pack(meshd, p); err != nil {
			return err
		}
		if r.onlyMeshd || p.isRouter() || p.os == "windows" {
			continue
		}
		if err := errors.Join(r.pack(kubeinit, p), r.pack(kubectlPlanet, p)); err != nil {
			return err
		}
	}
	if err := r.images(); err != nil {
		return fmt.Errorf("container image: %w", err)
	}
	return r.write(out)
}

// pack adds the SBOM, the tarball and, for Linux, the packages of a program. Windows gets a zip file
// in place of the tarball.
func (r *release) pack(prog program, p platform) error {
	if p.os == "windows" {
		return errors.Join(r.sbom(prog, p), r.zip(prog, p))
	}
	files, err := r.files(prog, p)
	if err == nil {
		err = errors.Join(r.sbom(prog, p), r.tarball(prog, p, files))
	}
	if err == nil && p.os == "linux" && !p.isRouter() {
		err = r.packages(prog, p, files)
	}
	if err == nil && p.os == "linux" && prog == meshd {
		err = r.openWrt(p)
	}
	if err != nil {
		return fmt.Errorf("%s for %s/%s: %w", prog.name, p.os, p.arch, err)
	}
	return nil
}

// binary returns the path of a program's binary for a platform.
func (r *release) binary(prog program, p platform) string {
	if p.os == "windows" {
		prog.name += ".exe"
	}
	return filepath.Join(r.bin, p.os+"-"+p.arch, prog.name)
}

// runBinary runs the program's binary for this machine, and returns its standard output.
func (r *release) runBinary(prog program, args ...string) ([]byte, error) {
	return output(exec.Command(r.binary(prog, platform{runtime.GOOS, runtime.GOARCH}), args...))
}

func output(cmd *exec.Cmd) ([]byte, error) {
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", cmd, err)
	}
	return out, nil
}

// write writes all files, and SHA256SUMS last.
func (r *release) write(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	var sums bytes.Buffer
	for _, name := range slices.Sorted(maps.Keys(r.out)) {
		if err := os.WriteFile(filepath.Join(dir, name), r.out[name], 0o644); err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256(r.out[name]), name)
	}
	fmt.Print(sums.String())
	return os.WriteFile(filepath.Join(dir, "SHA256SUMS"), sums.Bytes(), 0o644)
}
