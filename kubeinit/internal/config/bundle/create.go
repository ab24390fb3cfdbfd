package bundle

import (
	"bytes"
	"cmp"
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
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
)

// Creator collects the files of a bundle on the workstation, and writes the bundle.
type Creator struct {
	Version, Arch   string // of Kubernetes, with the patch level; as in GOARCH
	Out             string // the file of the bundle
	From            string // the base URL of Kubernetes releases
	ImageRepository string // empty means kubeadm's default
	Containerd      string // containerd's version; empty runs its binary to find out

	Binaries   []string // directories with binaries, CNI plug-ins and units
	Images     []string // image archives, or directories of archives
	Debs       []string // Debian packages
	PullImages []string // names of images to pull
	Pull       bool     // also pull the images that kubeadm needs

	Client *http.Client
	Logf   func(format string, args ...any) // receives the progress

	scratch string // the directory for downloads
	about   Manifest
	sources []Source
	files   map[string]string // local paths by KIND/NAME
}

// Result describes a bundle that was written.
type Result struct {
	Manifest Manifest
	// MissingPlugins are the CNI plug-ins of the pod network that the bundle lacks.
	MissingPlugins []string
	// MissingImages are the images that kubeadm needs and the bundle lacks. They are known only if ImagesChecked is set.
	MissingImages []string
	ImagesChecked bool
}

// Create writes the bundle. If only the final check of the images fails, Create returns both a result and an error.
func (c *Creator) Create(ctx context.Context) (_ *Result, err error) {
	if err := cmp.Or(c.Check(), outfile.Check(c.Out, replaceable)); err != nil {
		return nil, err
	}
	if c.scratch, err = os.MkdirTemp("", "kubeinit-bundle-"); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(c.scratch)) }()
	if err := c.collect(ctx); err != nil {
		return nil, err
	}
	r := &Result{MissingPlugins: slices.DeleteFunc(slices.Clone(podNetworkPlugins), func(name string) bool {
		return c.files[string(Plugin)+"/"+name] != ""
	})}
	if err := outfile.Write(c.Out, 0o644, replaceable, func(w io.Writer) (err error) {
		r.Manifest, err = Write(w, c.about, c.sources)
		return err
	}); err != nil {
		return nil, err
	}
	return r, c.findMissingImages(ctx, r)
}

// elfMachines maps the supported GOARCH values to ELF machine types.
var elfMachines = map[string]elf.Machine{
	"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64, "ppc64le": elf.EM_PPC64, "s390x": elf.EM_S390, "riscv64": elf.EM_RISCV,
}

// Check validates the version, the architecture and the URL.
func (c *Creator) Check() error {
	v, err := kubeadm.ParseVersion("v" + strings.TrimPrefix(c.Version, "v"))
	if err != nil {
		return cli.Hint(fmt.Errorf("--version %s: want a version including the patch level", c.Version), "--version 1.37.2")
	}
	if v.Minor < kubeadm.MinMinor || v.Minor > kubeadm.MaxMinor {
		return fmt.Errorf("--version %s: want 1.%d to 1.%d", c.Version, kubeadm.MinMinor, kubeadm.MaxMinor)
	}
	if _, known := elfMachines[c.Arch]; !known {
		return fmt.Errorf("--arch %s: want one of %s", c.Arch, strings.Join(slices.Sorted(maps.Keys(elfMachines)), ", "))
	}
	c.about = Manifest{Kubernetes: v.Tag(), Arch: c.Arch, Containerd: strings.TrimPrefix(c.Containerd, "v")}
	_, err = Release{Base: c.From}.URL(v.Tag(), c.Arch, "kubeadm")
	return err
}

// runnable says whether programs of the bundle run on this machine.
func (c *Creator) runnable() bool { return runtime.GOOS == "linux" && runtime.GOARCH == c.Arch }

// collect finds or downloads everything that goes into the bundle.
func (c *Creator) collect(ctx context.Context) error {
	c.files = map[string]string{}
	for _, dir := range c.Binaries {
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

// directory adds the known files of a directory, and logs the names of the other files.
func (c *Creator) directory(dir string) error {
	names, err := regular(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		file := filepath.Join(dir, name)
		switch {
		case slices.Contains(Names(Binary), name):
			err = c.add(Binary, name, file)
		case slices.Contains(Names(Unit), name):
			err = c.add(Unit, name, file)
		case slices.Contains(plugins, name):
			err = c.add(Plugin, name, file)
		default:
			c.Logf("left out: %s", file)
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
		err = errors.Join(err, c.add(Plugin, name, filepath.Join(dir, "cni", name)))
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

// add adds a file. A binary must match the bundle's CPU architecture.
func (c *Creator) add(k Kind, name, file string) error {
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", file)
	}
	if k == Binary || k == Plugin {
		if err := c.checkArch(file); err != nil {
			return err
		}
	}
	if earlier, twice := c.files[string(k)+"/"+name]; twice {
		return fmt.Errorf("%s and %s have the same name in the bundle", earlier, file)
	}
	c.files[string(k)+"/"+name] = file
	c.sources = append(c.sources, Source{Kind: k, Name: name, Open: func() (io.ReadCloser, error) { return os.Open(file) }})
	return nil
}

// checkArch checks the CPU architecture of an ELF file. Other files pass, because they may be scripts.
func (c *Creator) checkArch(file string) error {
	f, err := elf.Open(file)
	if _, other := errors.AsType[*elf.FormatError](err); other || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	if f.Machine != elfMachines[c.Arch] {
		return fmt.Errorf("%s is built for CPU architecture %v, but the bundle is for %s", file, f.Machine, c.Arch)
	}
	return nil
}

// program is where a program of the bundle is; empty if it has none.
func (c *Creator) program(name string) string { return c.files[string(Binary)+"/"+name] }

// download fetches the programs that every bundle has and no directory had.
func (c *Creator) download(ctx context.Context) error {
	for _, name := range Required {
		if c.program(name) != "" {
			continue
		}
		file, err := c.fetch(ctx, c.Arch, name)
		if err != nil {
			return cli.Hint(err, "give "+name+" in a directory: --binaries DIR")
		}
		if err := c.add(Binary, name, file); err != nil {
			return err
		}
	}
	return nil
}

// fetch downloads a program of the release, and returns its file.
func (c *Creator) fetch(ctx context.Context, arch, name string) (string, error) {
	r := Release{Base: c.From, Client: c.Client}
	address, err := r.URL(c.about.Kubernetes, arch, name)
	if err != nil {
		return "", err
	}
	c.Logf("downloading %s", address)
	return c.save(ctx, arch+"-"+name, func(w io.Writer) error { return r.Fetch(ctx, w, c.about.Kubernetes, arch, name) })
}

// save writes a download to a temporary file, with retries, and returns its path.
func (c *Creator) save(ctx context.Context, name string, download func(io.Writer) error) (string, error) {
	file := filepath.Join(c.scratch, name)
	return file, Retry(ctx, c.Logf, func() error {
		f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o700) // may be a program, which is asked for its version
		if err != nil {
			return err
		}
		return errors.Join(download(f), f.Close())
	})
}

// pullImages adds the images of --pull and --pull-image.
func (c *Creator) pullImages(ctx context.Context) error {
	refs := slices.Clone(c.PullImages)
	if c.Pull {
		needed, err := c.kubeadmImages(ctx)
		if err != nil {
			return cli.Hint(err, "run kubeadm config images list on a node, and pass each image with --pull-image instead of --pull")
		}
		refs = append(refs, needed...)
	}
	slices.Sort(refs)
	p := Puller{Arch: c.Arch, Client: c.Client, Logf: c.Logf}
	for _, ref := range slices.Compact(refs) {
		// A bundle's file names are short, and stay the same for the same image.
		base, _, _ := strings.Cut(path.Base(ref), ":")
		name := fmt.Sprintf("%.40s-%.4x.tar", base, sha256.Sum256([]byte(ref)))
		file, err := c.save(ctx, name, func(w io.Writer) error { return p.Pull(ctx, w, ref) })
		if err != nil {
			return cli.Hint(err, "check the name and docker login, or add an archive of the image with --image")
		}
		if err := c.add(Image, name, file); err != nil {
			return err
		}
	}
	return nil
}

// kubeadmImages asks kubeadm which images it needs. The list is the same for all architectures.
func (c *Creator) kubeadmImages(ctx context.Context) ([]string, error) {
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
	if c.ImageRepository != "" {
		args = append(args, "--image-repository", c.ImageRepository)
	}
	text, err := output(ctx, kubeadm, args...)
	return strings.Fields(text), err
}

// versions checks the versions of the Kubernetes binaries, if they can run on this workstation.
func (c *Creator) versions(ctx context.Context) error {
	if !c.runnable() {
		return nil
	}
	var errs []error
	for _, args := range [][]string{{"kubeadm", "version", "-o", "short"}, {"kubelet", "--version"}, {"kubectl", "version", "--client"}} {
		out, err := c.runProgram(ctx, args...)
		line, _, _ := strings.Cut(out, "\n")
		if err == nil && !slices.Contains(strings.Fields(line), c.about.Kubernetes) {
			err = fmt.Errorf("%s reports version %q, but the bundle is for %s", c.program(args[0]), line, c.about.Kubernetes)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// runProgram runs a program of the bundle and returns what it prints.
func (c *Creator) runProgram(ctx context.Context, args ...string) (string, error) {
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

// runtime checks that the container runtime is complete or absent, and finds its version.
func (c *Creator) runtime(ctx context.Context) error {
	var missing []string
	names := []string{"containerd", "containerd-shim-runc-v2", "ctr", "runc"}
	for _, name := range names {
		if c.program(name) == "" {
			missing = append(missing, name)
		}
	}
	switch {
	case len(missing) == len(names):
		if c.Containerd != "" {
			return cli.Usage(errors.New("--containerd-version without a containerd"))
		}
		return nil
	case len(missing) > 0:
		return fmt.Errorf("the container runtime lacks %s", strings.Join(missing, ", "))
	case c.Containerd != "":
		return nil
	case !c.runnable():
		return cli.Hint(errors.New("cannot determine containerd's version: the binary does not run on this workstation"), "--containerd-version 2.3.7")
	}
	out, err := c.runProgram(ctx, "containerd", "--version")
	if err != nil {
		return err
	}
	v, err := containerd.ParseVersion(out)
	c.about.Containerd = v.String()
	return err
}

// units adds kubeinit's own units where none were given.
func (c *Creator) units() {
	for _, name := range Names(Unit) {
		if c.files[string(Unit)+"/"+name] != "" || name == ContainerdUnit && c.about.Containerd == "" {
			continue
		}
		c.sources = append(c.sources, Source{Kind: Unit, Name: name, Open: func() (io.ReadCloser, error) {
			return io.NopCloser(strings.NewReader(Units[name])), nil
		}})
	}
}

// archives adds archives of images, also all of a directory.
func (c *Creator) archives() error {
	var errs []error
	for _, name := range c.Images {
		info, err := os.Stat(name)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if !info.IsDir() {
			errs = append(errs, c.add(Image, filepath.Base(name), name))
			continue
		}
		files, err := regular(name)
		errs = append(errs, err)
		for _, f := range files {
			errs = append(errs, c.add(Image, f, filepath.Join(name, f)))
		}
	}
	return errors.Join(errs...)
}

// debForm is the name that dpkg gives the file of a package: name, version and
// architecture (deb-control(5)).
var debForm = regexp.MustCompile(`^[a-z0-9][a-z0-9+.-]+_[A-Za-z0-9.+~%:-]+_([a-z0-9-]+)\.deb$`)

// packages adds packages of Debian.
func (c *Creator) packages() error {
	var errs []error
	for _, file := range c.Debs {
		name := filepath.Base(file)
		switch m := debForm.FindStringSubmatch(name); {
		case m == nil:
			errs = append(errs, fmt.Errorf("%s: want a name as dpkg gives it: NAME_VERSION_ARCHITECTURE.deb", file))
		case m[1] != c.Arch && m[1] != "all":
			errs = append(errs, fmt.Errorf("%s is for %s, but the bundle for %s", file, m[1], c.Arch))
		default:
			errs = append(errs, c.add(Deb, name, file))
		}
	}
	return errors.Join(errs...)
}

// findMissingImages lists the images that kubeadm needs and no archive has.
func (c *Creator) findMissingImages(ctx context.Context, r *Result) error {
	if !c.runnable() && c.Pull {
		return nil
	}
	if !c.runnable() {
		c.Logf("cannot determine on this workstation which images kubeadm needs; run kubeadm config images list on a machine of architecture %s", c.Arch)
		return nil
	}
	needed, err := c.kubeadmImages(ctx)
	if err != nil {
		return err
	}
	var has []string
	for _, f := range r.Manifest.Of(Image) {
		has = append(has, f.Images...)
	}
	r.MissingImages = slices.DeleteFunc(needed, func(ref string) bool { return slices.Contains(has, ref) })
	r.ImagesChecked = true
	return nil
}
