package bundle

import (
	"bytes"
	"cmp"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Creator collects the files of a bundle on the workstation, and writes the bundle. Its exported fields hold the options
// of "kubeinit bundle create".
//
// Local files come first. Creator downloads kubeadm, kubectl or kubelet only if no directory in Binaries has that program,
// and uses a built-in systemd unit only if no directory has that unit. It pulls images only on request.
//
// Some checks run the collected programs, for example to ask for their versions. These checks need a Linux workstation
// with the bundle's CPU architecture.
type Creator struct {
	Version, Arch   string // the Kubernetes version with its patch level, and a GOARCH value
	Out             string // the file of the bundle
	From            string // the base URL of Kubernetes releases
	ImageRepository string // empty means kubeadm's default
	Containerd      string // containerd's version; if it is empty, Create asks the binary

	Binaries   []string // directories with binaries, CNI plug-ins and units
	Images     []string // image archives, or directories of archives
	Debs       []string // Debian packages
	PullImages []string // names of images to pull
	Pull       bool     // also pull the images that kubeadm needs

	Client *http.Client
	Logf   func(format string, args ...any) // receives the progress

	scratch string            // the directory for downloads
	about   Manifest          // the versions and the architecture, without files
	sources []Source          // the files collected so far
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

// Create writes the bundle. The bundle replaces an existing file at Out only if that file is a bundle too.
// If only the final check of the images fails, Create returns both a result and an error.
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
	r := &Result{MissingPlugins: c.missingPlugins()}
	if err := outfile.Write(c.Out, 0o644, replaceable, func(w io.Writer) (err error) {
		r.Manifest, err = Write(w, c.about, c.sources)
		return err
	}); err != nil {
		return nil, err
	}
	return r, c.findMissingImages(ctx, r)
}

// missingPlugins returns the podNetworkPlugins that have not been collected.
func (c *Creator) missingPlugins() []string {
	collected := func(name string) bool { return c.files[string(Plugin)+"/"+name] != "" }
	return slices.DeleteFunc(slices.Clone(podNetworkPlugins), collected)
}

// elfMachines maps the supported GOARCH values to ELF machine types.
var elfMachines = map[string]elf.Machine{
	"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64, "ppc64le": elf.EM_PPC64, "s390x": elf.EM_S390, "riscv64": elf.EM_RISCV,
}

// Check validates the version, the architecture and the URL. It also records the versions and the architecture for the manifest.
func (c *Creator) Check() error {
	v, err := kubeadm.ParseVersion("v" + strings.TrimPrefix(c.Version, "v"))
	if err != nil {
		return cli.Hint(fmt.Errorf("--version %s: want a version including the patch level", c.Version), "--version 1.37.2")
	}
	if v.Minor < inventory.MinMinor {
		return fmt.Errorf("--version %s: want 1.%d or later", c.Version, inventory.MinMinor)
	}
	if _, known := elfMachines[c.Arch]; !known {
		return fmt.Errorf("--arch %s: want one of %s", c.Arch, strings.Join(slices.Sorted(maps.Keys(elfMachines)), ", "))
	}
	c.about = Manifest{Kubernetes: v.Tag(), Arch: c.Arch, Containerd: strings.TrimPrefix(c.Containerd, "v")}
	_, err = Release{Base: c.From}.URL(v.Tag(), c.Arch, "kubeadm")
	return err
}

// canRunPrograms reports whether the programs of the bundle can run on this workstation.
func (c *Creator) canRunPrograms() bool { return runtime.GOOS == "linux" && runtime.GOARCH == c.Arch }

// collect finds or downloads everything that goes into the bundle.
func (c *Creator) collect(ctx context.Context) error {
	c.files = map[string]string{}
	for _, dir := range c.Binaries {
		if err := c.addDirectory(dir); err != nil {
			return err
		}
	}
	if err := c.downloadRequired(ctx); err != nil {
		return err
	}
	if err := errors.Join(c.checkVersions(ctx), c.checkRuntime(ctx)); err != nil {
		return err
	}
	c.addDefaultUnits()
	if err := errors.Join(c.addImageArchives(), c.addDebs()); err != nil {
		return err
	}
	return c.pullImages(ctx)
}

// podNetworkPlugins are the CNI plug-ins that kubeinit's pod network runs.
var podNetworkPlugins = []string{"bridge", "host-local", "loopback", "portmap"}

// referencePlugins are the CNI plug-ins that github.com/containernetworking/plugins releases. addDirectory uses the
// names to tell plug-ins from the other programs of a directory.
var referencePlugins = []string{
	"bandwidth", "bridge", "dhcp", "dummy", "firewall", "host-device", "host-local", "ipvlan", "loopback", "macvlan",
	"portmap", "ptp", "sbr", "static", "tap", "tuning", "vlan", "vrf",
}

// addDirectory adds the known binaries, units and CNI plug-ins in dir, and logs the names of the other files. It also
// adds every file in dir/cni as a plug-in.
func (c *Creator) addDirectory(dir string) error {
	names, err := regularFiles(dir)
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
		case slices.Contains(referencePlugins, name):
			err = c.add(Plugin, name, file)
		default:
			c.Logf("left out: %s", file)
		}
		if err != nil {
			return err
		}
	}
	names, err = regularFiles(filepath.Join(dir, "cni"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		err = errors.Join(err, c.add(Plugin, name, filepath.Join(dir, "cni", name)))
	}
	return err
}

// regularFiles returns the sorted names of the regular files in a directory. It follows symbolic links.
func regularFiles(dir string) ([]string, error) {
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

// add records a local file as a source of the bundle. A binary or plug-in must match the bundle's CPU architecture.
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
	_, malformed := errors.AsType[*elf.FormatError](err)
	tooShort := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	if malformed || tooShort {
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

// programPath returns the local path of a collected program, or "" if the program has not been collected.
func (c *Creator) programPath(name string) string { return c.files[string(Binary)+"/"+name] }

// downloadRequired downloads and adds the Required programs that were in none of the directories.
func (c *Creator) downloadRequired(ctx context.Context) error {
	for _, name := range Required {
		if c.programPath(name) != "" {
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

// fetch downloads a program of the Kubernetes release, and returns its local path.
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
		// The file is executable, because it may be a program that checkVersions runs.
		f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o700)
		if err != nil {
			return err
		}
		return errors.Join(download(f), f.Close())
	})
}

// checkVersions checks the versions of the Kubernetes binaries, if they can run on this workstation.
func (c *Creator) checkVersions(ctx context.Context) error {
	if !c.canRunPrograms() {
		return nil
	}
	var errs []error
	for _, args := range [][]string{{"kubeadm", "version", "-o", "short"}, {"kubelet", "--version"}, {"kubectl", "version", "--client"}} {
		out, err := c.runProgram(ctx, args...)
		line, _, _ := strings.Cut(out, "\n")
		if err == nil && !slices.Contains(strings.Fields(line), c.about.Kubernetes) {
			err = fmt.Errorf("%s reports version %q, but the bundle is for %s", c.programPath(args[0]), line, c.about.Kubernetes)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// runProgram runs a program of the bundle and returns what it prints.
func (c *Creator) runProgram(ctx context.Context, args ...string) (string, error) {
	return output(ctx, c.programPath(args[0]), args[1:]...)
}

// output runs a program and returns its standard output. The error includes the standard error.
func output(ctx context.Context, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return stdout.String(), nil
}

// checkRuntime checks that the bundle has all programs of the container runtime or none. It records containerd's
// version for the manifest, unless the operator has given the version.
func (c *Creator) checkRuntime(ctx context.Context) error {
	var missing []string
	names := []string{"containerd", "containerd-shim-runc-v2", "ctr", "runc"}
	for _, name := range names {
		if c.programPath(name) == "" {
			missing = append(missing, name)
		}
	}
	switch {
	case len(missing) == len(names): // a bundle without a container runtime
		if c.Containerd != "" {
			return cli.Usage(errors.New("--containerd-version without a containerd"))
		}
		return nil
	case len(missing) > 0:
		return fmt.Errorf("the container runtime lacks %s", strings.Join(missing, ", "))
	case c.Containerd != "": // Check has recorded the operator's version
		return nil
	case !c.canRunPrograms():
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

// addDefaultUnits adds kubeinit's default for each unit that was in none of the directories. A bundle without
// containerd gets no default unit for containerd.
func (c *Creator) addDefaultUnits() {
	for _, name := range Names(Unit) {
		given := c.files[string(Unit)+"/"+name] != ""
		unneeded := name == ContainerdUnit && c.about.Containerd == ""
		if given || unneeded {
			continue
		}
		c.sources = append(c.sources, Source{Kind: Unit, Name: name, Open: func() (io.ReadCloser, error) {
			return io.NopCloser(strings.NewReader(Units[name])), nil
		}})
	}
}

// debForm matches the file name that dpkg gives a package: name, version and architecture (deb-control(5)). It
// captures the architecture.
var debForm = regexp.MustCompile(`^[a-z0-9][a-z0-9+.-]+_[A-Za-z0-9.+~%:-]+_([a-z0-9-]+)\.deb$`)

// addDebs adds the Debian packages. Each file name must show the bundle's architecture or "all".
func (c *Creator) addDebs() error {
	var errs []error
	debianArch := strings.Replace(c.Arch, "ppc64le", "ppc64el", 1) // dpkg-architecture(1); the other names are those of Go
	for _, file := range c.Debs {
		name := filepath.Base(file)
		switch m := debForm.FindStringSubmatch(name); {
		case m == nil:
			errs = append(errs, fmt.Errorf("%s: want a name as dpkg gives it: NAME_VERSION_ARCHITECTURE.deb", file))
		case m[1] != debianArch && m[1] != "all":
			errs = append(errs, fmt.Errorf("%s is for %s, but the bundle for %s", file, m[1], c.Arch))
		default:
			errs = append(errs, c.add(Deb, name, file))
		}
	}
	return errors.Join(errs...)
}
