package command

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/outfile"
)

func newBundle() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "bundle",
		Short: "Create and inspect bundles for air-gapped installation",
	}
	cmd.AddCommand(newBundleCreate(), newBundleList())
	return cmd
}

func newBundleCreate() *cobra.Command {
	c := creation{}
	cmd := &cobra.Command{
		Use:   "create --version 1.37.2 --out FILE [--pull] [--binaries DIR] [--image FILE] [--deb FILE]",
		Short: "Create a bundle for sites without internet access",
		Long: `Create writes the file for "source: bundle" in the inventory. The output is reproducible, bit for bit.

kubeadm, kubelet and kubectl are downloaded and checked against their published SHA-256, unless a --binaries
directory has them. Such a directory may also have
  - containerd, containerd-shim-runc-v2, ctr and runc, for hosts without a container runtime (all four), and crictl
  - CNI plug-ins such as bridge, host-local, loopback and portmap, in DIR or DIR/cni
  - kubelet.service, 10-kubeadm.conf and containerd.service, to replace kubeinit's own

--pull pulls the images that kubeadm needs from their registry, for the bundle's architecture, with the
credentials of docker login. --pull-image pulls others. Failed downloads are retried, and end if they stall
for a minute. --image adds archives from "ctr images export" or "docker save".
Images that kubeadm needs and no archive has are listed at the end. Debian packages, such as runc and its
dependencies, are installed on nodes that have no version of them.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return c.run(cmd) },
	}
	flags := cmd.Flags()
	flags.StringVar(&c.version, "version", "", "Kubernetes `VERSION`, including the patch level")
	flags.StringVar(&c.arch, "arch", runtime.GOARCH, "CPU architecture (`ARCH`) of the nodes, as in GOARCH")
	flags.StringVar(&c.out, "out", "", "the bundle's `FILE`")
	flags.StringArrayVar(&c.binaries, "binaries", nil, "`DIR` with binaries, CNI plug-ins and units; may be repeated")
	flags.StringArrayVar(&c.images, "image", nil, "image archive `FILE`, or a directory of archives; may be repeated")
	flags.BoolVar(&c.pull, "pull", false, "pull the images that kubeadm needs")
	flags.StringArrayVar(&c.pulls, "pull-image", nil, "also pull the image `NAME`; may be repeated")
	flags.StringArrayVar(&c.debs, "deb", nil, "Debian package `FILE`; may be repeated")
	flags.StringVar(&c.from, "from", bundle.DefaultRelease, "base `URL` for binaries that no directory has: URL/vX/bin/linux/ARCH/NAME, and NAME.sha256")
	flags.StringVar(&c.ca, "ca", "", "`FILE` with CA certificates to trust for URL and registries, instead of the system's")
	flags.StringVar(&c.repository, "image-repository", "", "the inventory's imageRepository (`NAME`), for --pull and the list of missing images")
	flags.StringVar(&c.containerd, "containerd-version", "", "containerd's `VERSION`, if its binary cannot run on this workstation")
	for _, name := range []string{"version", "out"} {
		if err := cmd.MarkFlagRequired(name); err != nil {
			panic(err) // the flag is there
		}
	}
	return cmd
}

func (c *creation) run(cmd *cobra.Command) (err error) {
	if err := c.check(); err != nil {
		return cli.Usage(err)
	}
	if err := outfile.Check(c.out, bundle.Guard); err != nil {
		return err
	}
	std := cli.StdOf(cmd)
	c.say = func(format string, args ...any) { fmt.Fprintf(std.Err, format+"\n", args...) }
	if c.client, err = c.trusting(); err != nil {
		return err
	}
	if c.scratch, err = os.MkdirTemp("", "kubeinit-bundle-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(c.scratch)) }()
	if err := c.collect(cmd.Context()); err != nil {
		return err
	}
	m, err := c.write()
	if err != nil {
		return err
	}
	fmt.Fprintf(std.Out, "%s: %s\n", c.out, summary(&m))
	if missing := slices.DeleteFunc(slices.Clone(podNetworkPlugins), func(name string) bool {
		return c.files[string(bundle.Plugin)+"/"+name] != ""
	}); len(missing) > 0 {
		fmt.Fprintf(std.Out, "the bundle lacks the CNI plug-ins %s; nodes must have them in /opt/cni/bin\n", strings.Join(missing, ", "))
	}
	return c.lacking(cmd.Context(), std.Out, &m)
}

// trusting is a client that trusts the authorities of --ca.
func (c *creation) trusting() (*http.Client, error) {
	if c.ca == "" {
		return bundle.NewClient(nil), nil
	}
	text, err := readText(c.ca, maxCAFile, "certificates in PEM form")
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s contains no certificate", c.ca)
	}
	return bundle.NewClient(pool), nil
}

// write writes the bundle.
func (c *creation) write() (m bundle.Manifest, err error) {
	err = outfile.Write(c.out, 0o644, bundle.Guard, func(w io.Writer) (err error) {
		m, err = bundle.Write(w, c.about, c.sources)
		return err
	})
	return m, err
}

func newBundleList() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "list FILE",
		Short: "Verify a bundle and list its contents",
		Long: `List reads the whole bundle, checks every file against its SHA-256 in the manifest, and prints the manifest.
Standard tools can do the same: tar -xf FILE && sha256sum -c SHA256SUMS.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := bundle.Open(args[0])
			if err != nil {
				return err
			}
			out := cli.StdOf(cmd).Out
			if asJSON {
				return printJSON(out, b.Manifest)
			}
			fmt.Fprintf(out, "%s: %s, whole\n\n", args[0], summary(&b.Manifest))
			return table(out, &b.Manifest)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the manifest as JSON")
	return cmd
}

// summary is a bundle on one line.
func summary(m *bundle.Manifest) string {
	text := fmt.Sprintf("Kubernetes %s for %s", m.Kubernetes, m.Arch)
	if m.Containerd != "" {
		text += ", containerd " + m.Containerd
	}
	return fmt.Sprintf("%s, %d files, %s", text, len(m.Files), amount(m.Size()))
}

// amount writes bytes for people.
func amount(n int64) string {
	switch {
	case n < 1<<10:
		return fmt.Sprintf("%d B", n)
	case n < 1<<20:
		return fmt.Sprintf("%d KiB", n>>10)
	}
	return fmt.Sprintf("%d MiB", n>>20)
}

// table shows files and images.
func table(out io.Writer, m *bundle.Manifest) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "KIND\tNAME\tSIZE\tSHA-256")
	for _, k := range bundle.Kinds {
		for _, f := range m.Of(k) {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", f.Kind, f.Name(), amount(f.Size), f.SHA256)
		}
	}
	if err := w.Flush(); err != nil {
		return err
	}
	var images strings.Builder
	for _, f := range m.Of(bundle.Image) {
		for _, ref := range f.Images {
			fmt.Fprintf(&images, "  %s (%s)\n", ref, f.Name())
		}
	}
	if images.Len() > 0 {
		fmt.Fprintf(out, "\nimages:\n%s", &images)
	}
	return nil
}
