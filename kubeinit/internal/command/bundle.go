package command

import (
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

// newBundle returns the commands for bundles. A bundle is one tar file with the binaries, container images and packages
// that nodes need, and with a manifest of their hashes. With a bundle, kubeinit installs nodes that have no internet access.
func newBundle() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "bundle",
		Short: "Create and inspect bundles for air-gapped installation",
	}
	cmd.AddCommand(newBundleCreate(), newBundleList())
	return cmd
}

func newBundleCreate() *cobra.Command {
	var (
		c      bundle.Creator
		caFile string
	)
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
		Example: "  kubeinit bundle create --version 1.37.2 --out cluster.bundle --pull --binaries ./bin",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return createBundle(cmd, &c, caFile) },
	}
	flags := cmd.Flags()
	flags.StringVar(&c.Version, "version", "", "Kubernetes `VERSION`, including the patch level")
	flags.StringVar(&c.Arch, "arch", runtime.GOARCH, "CPU architecture (`ARCH`) of the nodes, as in GOARCH")
	flags.StringVarP(&c.Out, "out", "o", "", "the bundle's `FILE`")
	flags.StringArrayVar(&c.Binaries, "binaries", nil, "`DIR` with binaries, CNI plug-ins and units; may be repeated")
	flags.StringArrayVar(&c.Images, "image", nil, "image archive `FILE`, or a directory of archives; may be repeated")
	flags.BoolVar(&c.Pull, "pull", false, "pull the images that kubeadm needs")
	flags.StringArrayVar(&c.PullImages, "pull-image", nil, "also pull the image `NAME`; may be repeated")
	flags.StringArrayVar(&c.Debs, "deb", nil, "Debian package `FILE`; may be repeated")
	flags.StringVar(&c.From, "from", bundle.DefaultRelease, "base `URL` for binaries that no directory has: URL/vX/bin/linux/ARCH/NAME, and NAME.sha256")
	flags.StringVar(&caFile, "ca", "", "`FILE` with CA certificates to trust for URL and registries, instead of the system's")
	flags.StringVar(&c.ImageRepository, "image-repository", "", "the inventory's imageRepository (`NAME`), for --pull and the list of missing images")
	flags.StringVar(&c.Containerd, "containerd-version", "", "containerd's `VERSION`, if its binary cannot run on this workstation")
	for _, name := range []string{"version", "out"} {
		if err := cmd.MarkFlagRequired(name); err != nil {
			panic(err) // the flag is defined above
		}
	}
	return cmd
}

// createBundle runs bundle create. It logs the progress to standard error, and prints the result even if Create also fails.
func createBundle(cmd *cobra.Command, c *bundle.Creator, caFile string) (err error) {
	if err := c.Check(); err != nil {
		return cli.Usage(err)
	}
	std := cli.StdOf(cmd)
	c.Logf = func(format string, args ...any) { fmt.Fprintf(std.Err, format+"\n", args...) }
	if c.Client, err = newClient(caFile); err != nil {
		return err
	}
	r, err := c.Create(cmd.Context())
	if r != nil {
		printCreated(std.Out, c.Out, r)
	}
	return err
}

// printCreated summarises a new bundle, and lists the CNI plug-ins and the images that the bundle lacks.
func printCreated(out io.Writer, file string, r *bundle.Result) {
	fmt.Fprintf(out, "%s: %s\n", file, summary(&r.Manifest))
	if len(r.MissingPlugins) > 0 {
		fmt.Fprintf(out, "the bundle lacks the CNI plug-ins %s; nodes must have them in /opt/cni/bin\n", strings.Join(r.MissingPlugins, ", "))
	}
	// Without that check, an empty MissingImages does not prove that the bundle is complete.
	if !r.ImagesChecked {
		return
	}
	if len(r.MissingImages) == 0 {
		fmt.Fprintln(out, "the bundle has all images that kubeadm needs")
		return
	}
	fmt.Fprintln(out, "images that kubeadm needs and the bundle lacks; add --pull, unless nodes have them or reach their registry:")
	for _, ref := range r.MissingImages {
		fmt.Fprintln(out, "  "+ref)
	}
}

// maxCAFile bounds the file of --ca, in bytes.
const maxCAFile = 4 << 20

// newClient returns a client that trusts the CAs in a file or, without a file, the system's CAs.
func newClient(caFile string) (*http.Client, error) {
	if caFile == "" {
		return bundle.NewClient(nil), nil
	}
	text, err := cluster.ReadText(caFile, maxCAFile, "certificates in PEM form")
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s contains no certificate", caFile)
	}
	return bundle.NewClient(pool), nil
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
				return textfmt.PrintJSON(out, b.Manifest)
			}
			fmt.Fprintf(out, "%s: %s, whole\n\n", args[0], summary(&b.Manifest))
			return printManifest(out, &b.Manifest)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the manifest as JSON")
	return cmd
}

// summary describes a bundle in one line.
func summary(m *bundle.Manifest) string {
	text := fmt.Sprintf("Kubernetes %s for %s", m.Kubernetes, m.Arch)
	if m.Containerd != "" {
		text += ", containerd " + m.Containerd
	}
	return fmt.Sprintf("%s, %d files, %s", text, len(m.Files), formatSize(m.Size()))
}

// formatSize formats a number of bytes with a binary unit.
func formatSize(n int64) string {
	switch {
	case n < 1<<10:
		return fmt.Sprintf("%d B", n)
	case n < 1<<20:
		return fmt.Sprintf("%d KiB", n>>10)
	}
	return fmt.Sprintf("%d MiB", n>>20)
}

// printManifest prints a table of the bundle's files, and then the images in its archives.
func printManifest(out io.Writer, m *bundle.Manifest) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "KIND\tNAME\tSIZE\tSHA-256")
	for _, k := range bundle.Kinds {
		for _, f := range m.Of(k) {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", f.Kind, f.Name(), formatSize(f.Size), f.SHA256)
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
