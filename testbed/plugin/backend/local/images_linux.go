package local

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// images holds each image once, unpacked. All containers share the files and their pages.
type images struct {
	dir      string
	progress io.Writer
	unpacked map[string]image.Unpacked // by reference

	agent     string            // the file that containers get as sidecar.RunProgram
	libraries []container.Mount // the libraries of the agent; empty if the agent is static
	host      []container.Mount // the content of manifest.HostImage

	agentDigest func() (string, error) // hashes this program at the first call

	projectView []container.Mount // what manifest.ProjectImage has of this machine
	projectDir  string            // where containers see the project
}

// newImages returns a store with the two built-in images. manifest.BuiltInAgent has a copy of this program.
// manifest.HostImage is almost empty, and its containers get directories of this machine as mounts.
func newImages(dir string, progress io.Writer) (*images, error) {
	s := &images{dir: dir, progress: progress, agent: dir + "/agent" + sidecar.Program}
	self := fmt.Sprintf("/proc/%d/exe", os.Getpid())
	dynamic, err := installAgent(self, dir+"/agent", "") // no prefix: that directory is the root of the agent's image
	if err != nil {
		return nil, err
	}
	if dynamic {
		s.libraries = []container.Mount{{Source: dir + "/agent" + libraryDir, Target: libraryDir, ReadOnly: true}}
	}
	s.agentDigest = sync.OnceValues(func() (string, error) { return hashFile(self) })
	for _, hostDir := range HostDirs() {
		s.host = append(s.host, container.Mount{Source: hostDir, Target: hostDir, ReadOnly: true})
	}
	s.host = append(s.host, withoutNameServer()...)
	working, _ := os.Getwd() // after an error, containers begin in /
	s.unpacked = map[string]image.Unpacked{
		manifest.BuiltInAgent: {Dir: dir + "/agent", Config: v1.Config{Entrypoint: []string{sidecar.Program}}},
		manifest.HostImage:    {Dir: dir + "/host", Config: v1.Config{WorkingDir: working, Env: []string{"PATH=" + os.Getenv("PATH"), "HOME=/var/tmp"}}},
	}
	return s, errors.Join(os.MkdirAll(dir+"/host/tmp", 0o777), os.MkdirAll(dir+"/host/var/tmp", 0o777))
}

func hashFile(name string) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer f.Close()
	digest, _, err := v1.SHA256(f)
	return digest.String(), err
}

// withoutNameServer returns a mount that hides the host's name server, which pods cannot reach.
// With an empty /etc/resolv.conf, a lookup goes to localhost and fails at once (resolv.conf(5)).
func withoutNameServer() []container.Mount {
	if _, err := os.Lstat("/etc/resolv.conf"); err != nil {
		return nil
	}
	return []container.Mount{{Source: os.DevNull, Target: "/etc/resolv.conf", ReadOnly: true}}
}

// load unpacks the images that the user has made from local files (spec.images), and returns their references by name.
func (s *images) load(set *image.Set) (map[string]string, error) {
	references := map[string]string{}
	for _, i := range set.Images {
		dir, err := os.MkdirTemp(s.dir, "")
		if err != nil {
			return nil, err
		}
		unpacked, err := i.Unpack(dir)
		if err != nil {
			return nil, fmt.Errorf("unpack the image %s: %w", i.Name, err)
		}
		s.unpacked[unpacked.ID] = unpacked
		references[i.Name] = unpacked.ID
	}
	return references, nil
}

// get returns the image of a container, and pulls the image if necessary.
func (s *images) get(ctx context.Context, c containerSpec) (image.Unpacked, error) {
	if unpacked, ok := s.unpacked[c.Image]; ok {
		var err error
		// Hashing this program delays the start. The results have only the digests of the user's containers,
		// so the other containers need no digest.
		if c.Image == manifest.BuiltInAgent && c.isUserContainer() {
			unpacked.ID, err = s.agentDigest()
		}
		return unpacked, err
	}
	const hint = "name an image of a registry, a file in spec.images, or $(planet.project) for the programs of this machine"
	if c.ImagePullPolicy == "Never" {
		return image.Unpacked{}, cli.Hint(fmt.Errorf("the image %q is not on this machine, and imagePullPolicy is Never", c.Image), hint)
	}
	dir, err := os.MkdirTemp(s.dir, "")
	if err != nil {
		return image.Unpacked{}, err
	}
	fmt.Fprintln(s.progress, "  pulling the image", cli.Plain(c.Image))
	unpacked, err := image.Pull(ctx, c.Image, dir)
	if err != nil {
		return unpacked, cli.Hint(fmt.Errorf("pull the image %q: %w", c.Image, err), hint)
	}
	s.unpacked[c.Image] = unpacked
	return unpacked, nil
}

// imageUser returns the IDs for the field User of an image's configuration (OCI image-spec, config.md).
// The field is USER or USER:GROUP, each as a name or a number. The default user is root.
// The default group is the user's group in the image's passwd file, or else 0.
func imageUser(i image.Unpacked) (container.User, error) {
	user, group, _ := strings.Cut(cmp.Or(i.Config.User, "0:0"), ":")
	// An entry of passwd begins with name:password:UID:GID, and an entry of group with name:password:GID.
	if entry := lookUp(i.Dir, "etc/passwd", user); entry != nil {
		user = entry[2]
		group = cmp.Or(group, entry[3])
	}
	if entry := lookUp(i.Dir, "etc/group", group); entry != nil {
		group = entry[2]
	}
	uid, badUser := strconv.ParseUint(user, 10, 31)
	gid, badGroup := strconv.ParseUint(cmp.Or(group, "0"), 10, 31)
	if badUser != nil || badGroup != nil {
		return container.User{}, fmt.Errorf("the image does not define its user %q; set securityContext.runAsUser", i.Config.User)
	}
	return container.User{UID: int(uid), GID: int(gid)}, nil
}

// lookUp returns the fields of the entry with a name or an ID in an image's passwd(5) or group(5), or nil.
func lookUp(dir, file, key string) []string {
	f, err := os.OpenInRoot(dir, file)
	if err != nil {
		return nil
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		entry := strings.Split(lines.Text(), ":")
		if len(entry) <= 3 {
			continue
		}
		if name, id := entry[0], entry[2]; name == key || id == key {
			return entry
		}
	}
	return nil
}
