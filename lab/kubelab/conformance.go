//go:build linux

package kubelab

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
)

// Conformance has the paths of the programs that run Kubernetes' end-to-end tests.
type Conformance struct{ Ginkgo, Tests string }

// testsRevision changes with the list of programs that PrepareConformance builds.
const testsRevision = "1"

// PrepareConformance builds the end-to-end tests of the world's release, and pushes their images to the registry of
// [Options.Services].
func (w *World) PrepareConformance(ctx context.Context) (Conformance, error) {
	a, c := w.assets, w.assets.cache
	source, err := sourceFolder(ctx, c)
	if err != nil {
		return Conformance{}, err
	}
	module := filepath.Join(source, "mod", "kubernetes"+strings.ReplaceAll(a.release.minor, ".", ""))
	bin, err := c.entry("bin", "the end-to-end tests of Kubernetes", []string{a.bin, testsRevision}, func(dir string) error {
		_, err := c.run(ctx, module, goFlags, "go", "test", "-c", "-vet=off", "-ldflags", a.release.stamp(), "-o", filepath.Join(dir, "e2e.test"), "k8s.io/kubernetes/test/e2e")
		return errors.Join(err,
			c.build(ctx, module, program{"ginkgo", "github.com/onsi/ginkgo/v2/ginkgo"}, "-s -w", dir),
			c.build(ctx, module, program{"agnhost", "k8s.io/kubernetes/test/images/agnhost"}, "-s -w", dir),
			c.build(ctx, module, program{"nnp", "k8s.io/kubernetes/test/images/nonewprivs"}, "-s -w", dir),
			c.build(ctx, filepath.Join(source, "mod", "sampleapiserver37"), program{"sample-apiserver", "k8s.io/sample-apiserver"}, "-s -w", dir))
	})
	if err != nil {
		return Conformance{}, err
	}
	suite := Conformance{Ginkgo: filepath.Join(bin, "ginkgo"), Tests: filepath.Join(bin, "e2e.test")}
	refs, listErr := c.run(ctx, "", nil, suite.Tests, "--list-images")
	kubernetes, findErr := c.run(ctx, module, goFlags, "go", "list", "-m", "-f", "{{.Dir}}", "k8s.io/kubernetes")
	if err := errors.Join(listErr, findErr); err != nil {
		return suite, err
	}
	recipes, err := a.testImages(ctx, bin, filepath.Join(strings.TrimSpace(kubernetes), "test/images"))
	if err != nil {
		return suite, err
	}
	var images []image
	for ref := range strings.FieldsSeq(refs) {
		if i, known := recipes[imageName(ref)]; known && strings.HasPrefix(ref, "registry.k8s.io/") && !slices.Contains(a.refs, ref) {
			// Tests that update an image expect another digest for another tag.
			images = append(images, image{ref: ref, base: &i, entry: i.entry, args: i.args, texts: map[string]string{"/etc/image": ref}})
		}
	}
	return suite, w.push(ctx, images)
}

// The users and groups of agnhost's Dockerfile, beside those that busybox has.
const (
	imagePasswd = "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\nuser-defined-in-image:x:1000:1000::/home:/bin/sh\n"
	imageGroup  = "root:x:0:\nnogroup:x:65534:\nuser-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\n"
)

// imageShell stands for upstream's ash, whose error messages and environment the tests compare. Debian's ash drops
// variables with names such as data-1, so bash runs the commands that have such a variable.
const imageShell = `#!/usr/bin/bash
mapfile -d '' sh_environ </proc/self/environ
for sh_variable in "${sh_environ[@]}"; do
	[[ $sh_variable =~ ^[A-Za-z_][A-Za-z0-9_]*= ]] || exec -a "$0" /usr/bin/bash "$@"
done
exec -a "$0" /usr/bin/busybox "$@"
`

const nginxConfig = "error_log stderr;\nevents {}\nhttp { access_log off; server { listen 80; root /usr/share/nginx/html; } }\n"

// testImages follow the Dockerfiles in the directory upstream, with Debian's programs in the place of Alpine's. The keys
// are the results of imageName.
func (a *Assets) testImages(ctx context.Context, bin, upstream string) (map[string]image, error) {
	applets, err := a.cache.run(ctx, "", nil, "chroot", a.root, "busybox", "--list")
	errs := []error{err}
	with := func(i image, programs ...string) image {
		for _, p := range programs {
			errs = append(errs, i.addWithLibraries(a.root, p))
		}
		return i
	}
	busybox := with(image{
		args: []string{"sh"}, dirs: []string{"/root", "/home", "/mnt", "/var/log", "/var/www", "/run"}, files: map[string]string{},
		links: map[string]string{"/lib": "usr/lib", "/lib64": "usr/lib64"}, texts: map[string]string{"/etc/passwd": imagePasswd, "/etc/group": imageGroup},
	}, "/usr/bin/busybox", "/usr/bin/bash")
	for applet := range strings.FieldsSeq(applets) {
		busybox.links["/bin/"+applet] = "/usr/bin/busybox"
	}
	delete(busybox.links, "/bin/sh")
	busybox.texts["/bin/sh"] = imageShell
	tools := with(image{
		base: &busybox, args: []string{"bash"}, files: map[string]string{"/coredns": a.Program("coredns")},
		links: map[string]string{"/usr/bin/nc": "nc.openbsd", "/bin/bash": "/usr/bin/bash", "/bin/sh": "/usr/bin/busybox"},
	}, "/usr/bin/curl", "/usr/bin/dig", "/usr/bin/getent", "/usr/bin/ip", "/usr/bin/nc.openbsd", "/usr/bin/nslookup", "/usr/bin/socat", "/usr/bin/ss")
	agnhost := image{
		base: &tools, entry: "/agnhost", args: []string{"pause"}, dirs: []string{"/uploads"}, links: map[string]string{"/agnhost-2": "agnhost"},
		files: map[string]string{
			"/agnhost":       filepath.Join(bin, "agnhost"),
			"/localhost.crt": filepath.Join(upstream, "agnhost/porter/localhost.crt"),
			"/localhost.key": filepath.Join(upstream, "agnhost/porter/localhost.key"),
		},
	}
	all := map[string]image{
		"busybox": busybox, "glibc-dns-testing": tools, "agnhost": agnhost,
		"nginx": with(image{
			base: &busybox, args: []string{"nginx", "-g", "daemon off;"}, dirs: []string{"/var/lib/nginx", "/var/log/nginx"}, files: map[string]string{},
			texts: map[string]string{"/etc/nginx/nginx.conf": nginxConfig, "/usr/share/nginx/html/index.html": "Welcome to nginx!\n"},
		}, "/usr/sbin/nginx"),
		"nonewprivs":       {base: &busybox, args: []string{"/usr/local/bin/nnp"}, mode: 0o4000, files: map[string]string{"/usr/local/bin/nnp": filepath.Join(bin, "nnp")}},
		"sample-apiserver": {entry: "/sample-apiserver", files: map[string]string{"/sample-apiserver": filepath.Join(bin, "sample-apiserver")}},
	}
	for _, animal := range []string{"kitten", "nautilus"} {
		html := filepath.Join(upstream, animal, "html")
		all[animal] = image{base: &agnhost, entry: "/agnhost", args: []string{"test-webserver"}, files: map[string]string{
			"/data.json": filepath.Join(html, "data.json"), "/" + animal + ".jpg": filepath.Join(html, animal+".jpg"),
		}}
	}
	own, err := a.images()
	for _, i := range own { // the tests may name other tags of etcd and pause than kubeadm does
		all[imageName(i.ref)] = i
	}
	return all, errors.Join(append(errs, err)...)
}
