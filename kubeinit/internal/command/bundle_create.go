package command

import (
	"bytes"
	"context"
	"crypto/sha256"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeadm"
)

// creation is a bundle in the making.
type creation struct {
	version, arch, out, from, ca, repository, containerd string

	binaries, images, pulls, debs []string
	pull                          bool

	client  *http.Client
	say     func(format string, args ...any)
	scratch string // a directory for what is downloaded
	about   bundle.Manifest
	sources []bundle.Source
	files   map[string]string // where programs and units are, by their names
}

// processors are those of which the type of a program is checked.
var processors = map[string]elf.Machine{
	"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64, "ppc64le": elf.EM_PPC64, "s390x": elf.EM_S390, "riscv64": elf.EM_RISCV,
}

// check finds mistakes on the command line.
func (c *creation) check() error {
	v, err := kubeadm.ParseVersion("v" + strings.TrimPrefix(c.version, "v"))
	if err != nil {
		return cli.Hint(fmt.Errorf("--version %s: want a version including the patch level", c.version), "--version 1.37.2")
	}
	if v.Minor < kubeadm.MinMinor || v.Minor > kubeadm.MaxMinor {
		return fmt.Errorf("--version %s: want 1.%d to 1.%d", c.version, kubeadm.MinMinor, kubeadm.MaxMinor)
	}
	if _, known := processors[c.arch]; !known {
		return fmt.Errorf("--arch %s: want one of %s", c.arch, strings.Join(slices.Sorted(maps.Keys(processors)), ", "))
	}
	c.about = bundle.Manifest{Kubernetes: v.String(), Arch: c.arch, Containerd: strings.TrimPrefix(c.containerd, "v")}
	_, err = bundle.Release{Base: c.from}.URL(v.String(), c.arch, "kubeadm")
	return err
}

// runnable says whether programs of the bundle run on this machine.
func (c *creation) runnable() bool { return runtime.GOOS == "linux" && runtime.GOARCH == c.arch }

// collect finds or downloads everything that goes into the bundle.
func (c *creation) collect(ctx context.Context) error {
	c.files = map[string]string{}
	for _, dir := range c.binaries {
		if err := c.directory(dir); err != nil {
			return err
		}
	}
	if err := c.download(ctx); err != nil {
		return err
	}
	if err := errors.Join(c.versions(ctx), c.runtime(ctx)); err != nil {
		return err
	}
	c.units()
	if err := errors.Join(c.archives(), c.packages()); err != nil {
		return err
	}
	return c.pullImages(ctx)
}

// podNetworkPlugins are the CNI plug-ins that kubeinit's pod network runs.
var podNetworkPlugins = []string{"bridge", "host-local", "loopback", "portmap"}

// plugins are the plug-ins for pod networks that the project of that name releases
// (github.com/containernetworking/plugins), by which they are known beside programs.
var plugins = []string{
	"bandwidth", "bridge", "dhcp", "dummy", "firewall", "host-device", "host-local", "ipvlan", "loopback", "macvlan",
	"portmap", "ptp", "sbr", "static", "tap", "tuning", "vlan", "vrf",
}

// directory takes what a directory has, and says what it leaves.
func (c *creation) directory(dir string) error {
	names, err := regular(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		file := filepath.Join(dir, name)
		switch {
		case slices.Contains(bundle.Names(bundle.Binary), name):
			err = c.add(bundle.Binary, name, file)
		case slices.Contains(bundle.Names(bundle.Unit), name):
			err = c.add(bundle.Unit, name, file)
		case slices.Contains(plugins, name):
			err = c.add(bundle.Plugin, name, file)
		default:
			c.say("left out: %s", file)
		}
		if err != nil {
			return err
		}
	}
	names, err = regular(filepath.Join(dir, "cni"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		err = errors.Join(err, c.add(bundle.Plugin, name, filepath.Join(dir, "cni", name)))
	}
	return err
}

// regular are the names of the files in a directory, sorted. Links are followed.
func regular(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, e := range entries {
		info, err := os.Stat(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
		if info.Mode().IsRegular() {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// add adds a file. A program must be one for the bundle's processor.
func (c *creation) add(k bundle.Kind, name, file string) error {
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", file)
	}
	if k == bundle.Binary || k == bundle.Plugin {
		if err := c.fits(file); err != nil {
			return err
		}
	}
	if earlier, twice := c.files[string(k)+"/"+name]; twice {
		return fmt.Errorf("%s and %s have the same name in the bundle", earlier, file)
	}
	c.files[string(k)+"/"+name] = file
	c.sources = append(c.sources, bundle.Source{Kind: k, Name: name, Open: func() (io.ReadCloser, error) { return os.Open(file) }})
	return nil
}

// fits checks the processor of a program. What is no ELF file may be a script.
func (c *creation) fits(file string) error {
	f, err := elf.Open(file)
	if _, other := errors.AsType[*elf.FormatError](err); other || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	if f.Machine != processors[c.arch] {
		return fmt.Errorf("%s is built for CPU architecture %v, but the bundle is for %s", file, f.Machine, c.arch)
	}
	return nil
}

// program is where a program of the bundle is; empty if it has none.
func (c *creation) program(name string) string { return c.files[string(bundle.Binary)+"/"+name] }

// download fetches the programs that every bundle has and no directory had.
func (c *creation) download(ctx context.Context) error {
	for _, name := range bundle.Required {
		if c.program(name) != "" {
			continue
		}
		file, err := c.fetch(ctx, c.arch, name)
		if err != nil {
			return cli.Hint(err, "give "+name+" in a directory: --binaries DIR")
		}
		if err := c.add(bundle.Binary, name, file); err != nil {
			return err
		}
	}
	return nil
}

// fetch downloads a program of the release, and returns its file.
func (c *creation) fetch(ctx context.Context, arch, name string) (string, error) {
	r := bundle.Release{Base: c.from, Client: c.client}
	address, err := r.URL(c.about.Kubernetes, arch, name)
	if err != nil {
		return "", err
	}
	c.say("downloading %s", address)
	return c.save(ctx, arch+"-"+name, func(w io.Writer) error { return r.Fetch(ctx, w, c.about.Kubernetes, arch, name) })
}

// save writes a download to a temporary file, with retries, and returns its path.
func (c *creation) save(ctx context.Context, name string, download func(io.Writer) error) (string, error) {
	file := filepath.Join(c.scratch, name)
	return file, bundle.Retry(ctx, c.say, func() error {
		f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o700) //nolint:gosec // may be a program, which is asked for its version
		if err != nil {
			return err
		}
		return errors.Join(download(f), f.Close())
	})
}

// pullImages adds the images of --pull and --pull-image.
func (c *creation) pullImages(ctx context.Context) error {
	refs := slices.Clone(c.pulls)
	if c.pull {
		needed, err := c.kubeadmImages(ctx)
		if err != nil {
			return cli.Hint(err, "run kubeadm config images list on a node, and pass each image with --pull-image instead of --pull")
		}
		refs = append(refs, needed...)
	}
	slices.Sort(refs)
	p := bundle.Puller{Arch: c.arch, Client: c.client, Say: c.say}
	for _, ref := range slices.Compact(refs) {
		// A bundle's file names are short, and stay the same for the same image.
		base, _, _ := strings.Cut(path.Base(ref), ":")
		name := fmt.Sprintf("%.40s-%.4x.tar", base, sha256.Sum256([]byte(ref)))
		file, err := c.save(ctx, name, func(w io.Writer) error { return p.Pull(ctx, w, ref) })
		if err != nil {
			return cli.Hint(err, "check the name and docker login, or add an archive of the image with --image")
		}
		if err := c.add(bundle.Image, name, file); err != nil {
			return err
		}
	}
	return nil
}

// kubeadmImages asks kubeadm which images it needs. The list is the same for all architectures.
func (c *creation) kubeadmImages(ctx context.Context) ([]string, error) {
	kubeadm := c.program("kubeadm")
	if runtime.GOOS != "linux" {
		return nil, errors.New("cannot determine which images kubeadm needs: it runs only on Linux")
	}
	if !c.runnable() {
		var err error
		if kubeadm, err = c.fetch(ctx, runtime.GOARCH, "kubeadm"); err != nil {
			return nil, err
		}
	}
	args := []string{"config", "images", "list", "--kubernetes-version", c.about.Kubernetes}
	if c.repository != "" {
		args = append(args, "--image-repository", c.repository)
	}
	text, err := output(ctx, kubeadm, args...)
	return strings.Fields(text), err
}

// versions asks the programs of Kubernetes what they are, if they run here.
func (c *creation) versions(ctx context.Context) error {
	if !c.runnable() {
		return nil
	}
	var errs []error
	for _, args := range [][]string{{"kubeadm", "version", "-o", "short"}, {"kubelet", "--version"}, {"kubectl", "version", "--client"}} {
		out, err := c.ask(ctx, args...)
		line, _, _ := strings.Cut(out, "\n")
		if err == nil && !slices.Contains(strings.Fields(line), c.about.Kubernetes) {
			err = fmt.Errorf("%s reports version %q, but the bundle is for %s", c.program(args[0]), line, c.about.Kubernetes)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// ask runs a program of the bundle and returns what it prints.
func (c *creation) ask(ctx context.Context, args ...string) (string, error) {
	return output(ctx, c.program(args[0]), args[1:]...)
}

func output(ctx context.Context, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	var out, problem bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &problem
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(problem.String()))
	}
	return out.String(), nil
}

// runtime checks that a container runtime is there as a whole or not at all, and
// finds its version.
func (c *creation) runtime(ctx context.Context) error {
	var missing []string
	names := []string{"containerd", "containerd-shim-runc-v2", "ctr", "runc"}
	for _, name := range names {
		if c.program(name) == "" {
			missing = append(missing, name)
		}
	}
	switch {
	case len(missing) == len(names):
		if c.containerd != "" {
			return cli.Usage(errors.New("--containerd-version without a containerd"))
		}
		return nil
	case len(missing) > 0:
		return fmt.Errorf("the container runtime lacks %s", strings.Join(missing, ", "))
	case c.containerd != "":
		return nil
	case !c.runnable():
		return cli.Hint(errors.New("cannot determine containerd's version: the binary does not run on this workstation"), "--containerd-version 2.3.7")
	}
	out, err := c.ask(ctx, "containerd", "--version")
	if err != nil {
		return err
	}
	v, err := containerd.ParseVersion(out)
	c.about.Containerd = v.String()
	return err
}

// units adds kubeinit's own units where none were given.
func (c *creation) units() {
	for _, name := range bundle.Names(bundle.Unit) {
		if c.files[string(bundle.Unit)+"/"+name] != "" || name == bundle.ContainerdUnit && c.about.Containerd == "" {
			continue
		}
		c.sources = append(c.sources, bundle.Source{Kind: bundle.Unit, Name: name, Open: func() (io.ReadCloser, error) {
			return io.NopCloser(strings.NewReader(bundle.Units[name])), nil
		}})
	}
}

// archives adds archives of images, also all of a directory.
func (c *creation) archives() error {
	var errs []error
	for _, name := range c.images {
		info, err := os.Stat(name)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if !info.IsDir() {
			errs = append(errs, c.add(bundle.Image, filepath.Base(name), name))
			continue
		}
		files, err := regular(name)
		errs = append(errs, err)
		for _, f := range files {
			errs = append(errs, c.add(bundle.Image, f, filepath.Join(name, f)))
		}
	}
	return errors.Join(errs...)
}

// debForm is the name that dpkg gives the file of a package: name, version and
// architecture (deb-control(5)).
var debForm = regexp.MustCompile(`^[a-z0-9][a-z0-9+.-]+_[A-Za-z0-9.+~%:-]+_([a-z0-9-]+)\.deb$`)

// packages adds packages of Debian.
func (c *creation) packages() error {
	var errs []error
	for _, file := range c.debs {
		name := filepath.Base(file)
		switch m := debForm.FindStringSubmatch(name); {
		case m == nil:
			errs = append(errs, fmt.Errorf("%s: want a name as dpkg gives it: NAME_VERSION_ARCHITECTURE.deb", file))
		case m[1] != c.arch && m[1] != "all":
			errs = append(errs, fmt.Errorf("%s is for %s, but the bundle for %s", file, m[1], c.arch))
		default:
			errs = append(errs, c.add(bundle.Deb, name, file))
		}
	}
	return errors.Join(errs...)
}

// lacking prints the images that kubeadm wants and no archive has.
func (c *creation) lacking(ctx context.Context, out io.Writer, m *bundle.Manifest) error {
	if !c.runnable() && c.pull {
		return nil
	}
	if !c.runnable() {
		c.say("cannot determine on this workstation which images kubeadm needs; run kubeadm config images list on a machine of architecture %s", c.arch)
		return nil
	}
	needed, err := c.kubeadmImages(ctx)
	if err != nil {
		return err
	}
	var has []string
	for _, f := range m.Of(bundle.Image) {
		has = append(has, f.Images...)
	}
	missing := slices.DeleteFunc(needed, func(ref string) bool { return slices.Contains(has, ref) })
	if len(missing) == 0 {
		fmt.Fprintln(out, "the bundle has all images that kubeadm needs")
		return nil
	}
	fmt.Fprintln(out, "images that kubeadm needs and the bundle lacks; add --pull, unless nodes have them or reach their registry:")
	for _, ref := range missing {
		fmt.Fprintln(out, "  "+ref)
	}
	return nil
}
