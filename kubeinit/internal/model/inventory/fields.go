package inventory

import (
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"

	"filippo.io/age"
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// Maximum lengths of lists. They bound the work of the checks, and are far above what one control plane supports.
const (
	maxHosts    = 1000
	maxSites    = 64
	maxPrefixes = 64  // per site; the limit of a mesh record (docs/dev/protocol.md, section 2)
	maxNames    = 100 // in one certificate
	maxPerHost  = 64  // labels, taints, roles
)

const (
	wantName    = "a DNS label: lower-case letters, digits and \"-\", at most 63, such as master01"
	wantAddress = "an address, such as 192.168.10.101"
	wantVersion = "1.34 or later, with or without a patch, such as 1.37 or 1.37.2"
	wantJump    = "the name of a host, or user@address:port"
	wantTaint   = "key=value:Effect or key:Effect, where Effect is NoSchedule, PreferNoSchedule or NoExecute"
	wantKey     = "an age public key, which begins with age1, as age-keygen -y KEYFILE prints it"

	wantBackupDirectory = "an absolute path of letters, digits and \"._-\", outside the directories that reset empties, such as /mnt/backups"
)

// These patterns are strict, because kubeinit writes the values to unit files and source lists without quoting.
var (
	proxyURL      = regexp.MustCompile(`^https?://[][A-Za-z0-9.:-]+/?$`)
	repositoryURL = regexp.MustCompile(`^https://[][A-Za-z0-9.:-]+(/[A-Za-z0-9._:~-]*)*$`)
	noProxyForm   = regexp.MustCompile(`^[A-Za-z0-9.:/-]+$`)
)

// inventory reads the top level of the file. Like most methods in this file, it passes the keys of one YAML mapping to
// p.Mapping, as Required(key, want, reader) or Optional(key, reader). A reader gets the YAML node n of the value and the
// field f. For example, p.name(&c.Name) returns a reader that validates a DNS label and stores it in c.Name.
// p.families combines two readers, for a key that takes one value for each address family.
func (p *parser) inventory(inv *Inventory, root *yaml.Node) {
	p.Mapping(root, "", "",
		yamldoc.Required("cluster", "\"cluster:\" with at least a name", func(n *yaml.Node, f string) { p.cluster(n, f, &inv.Cluster) }),
		yamldoc.Required("sites", "a list of sites", func(n *yaml.Node, f string) {
			p.List(n, f, "a list of sites", maxSites, func(n *yaml.Node, f string) {
				inv.Sites = append(inv.Sites, p.site(n, f))
			})
		}),
		yamldoc.Required("hosts", "a list of hosts", func(n *yaml.Node, f string) {
			p.List(n, f, "a list of hosts", maxHosts, func(n *yaml.Node, f string) {
				inv.Hosts = append(inv.Hosts, p.host(n, f))
			})
		}),
	)
}

func (p *parser) cluster(n *yaml.Node, field string, c *Cluster) {
	p.Mapping(n, field, "\"name:\" and more below it",
		yamldoc.Required("name", "a DNS label, which also names the endpoint api.NAME", p.name(&c.Name)),
		yamldoc.Optional("version", p.version(&c.Version)),
		yamldoc.Optional("endpoint", yamldoc.Word(&p.Reader, &c.Endpoint, EndpointProxy, EndpointHAProxy)),
		yamldoc.Optional("externalNames", func(n *yaml.Node, f string) { c.ExternalNames = p.externalNames(n, f) }),
		yamldoc.Optional("expose", func(n *yaml.Node, f string) { c.Expose = p.exposure(n, f) }),
		yamldoc.Optional("podSupernet", p.families(p.prefix(&c.PodSupernet), p.prefix(&c.SecondPods))),
		yamldoc.Optional("serviceSubnet", p.families(p.prefix(&c.ServiceSubnet), p.prefix(&c.SecondServices))),
		yamldoc.Optional("dnsDomain", p.domain(&c.DNSDomain)),
		yamldoc.Optional("source", yamldoc.Word(&p.Reader, &c.Source, SourcePreinstalled, SourceBundle, SourceAPT, SourcePackages)),
		yamldoc.Optional("packageRepository", p.Matched(&c.PackageRepository, "an https URL, such as https://pkgs.k8s.io", repositoryURL.MatchString)),
		yamldoc.Optional("bundle", p.path(&c.Bundle)),
		yamldoc.Optional("imageRepository", p.repository(&c.ImageRepository)),
		yamldoc.Optional("containerd", func(n *yaml.Node, f string) {
			p.Mapping(n, f, "\"mode:\" or \"extraToml:\" below it",
				yamldoc.Optional("mode", yamldoc.Word(&p.Reader, &c.Containerd.Mode, ContainerdManaged, ContainerdExisting)),
				yamldoc.Optional("extraToml", p.text(&c.Containerd.ExtraTOML, "lines of TOML")),
			)
		}),
		yamldoc.Optional("cni", func(n *yaml.Node, f string) { p.cni(n, f, &c.CNI) }),
		yamldoc.Optional("etcd", func(n *yaml.Node, f string) {
			p.Mapping(n, f, "\"heartbeat:\", \"election:\", \"acceptSlow:\" or \"quota:\" below it",
				yamldoc.Optional("heartbeat", p.duration(&c.Etcd.Heartbeat, "120ms")),
				yamldoc.Optional("election", p.duration(&c.Etcd.Election, "1200ms")),
				yamldoc.Optional("acceptSlow", p.Bool(&c.Etcd.AcceptSlow)),
				yamldoc.Optional("quota", yamldoc.Parsed(&p.Reader, &c.Etcd.Quota, "a whole number of Mi or Gi from 16Mi to 100Gi, such as 8Gi", parseQuota)),
			)
		}),
		yamldoc.Optional("backup", func(n *yaml.Node, f string) { c.Backup = p.backup(n, f) }),
		yamldoc.Optional("allowCgroupV1", p.Bool(&c.AllowCgroupV1)),
		yamldoc.Optional("kubeProxy", func(n *yaml.Node, f string) {
			p.Mapping(n, f, "\"mode:\" or settings of conntrack below it",
				yamldoc.Optional("mode", yamldoc.Word(&p.Reader, &c.KubeProxy.Mode, KubeProxyNFTables, KubeProxyIPTables)),
				yamldoc.Optional("conntrackMaxPerCore", p.count(&c.KubeProxy.ConntrackMaxPerCore)),
				yamldoc.Optional("conntrackMin", p.count(&c.KubeProxy.ConntrackMin)),
			)
		}),
		yamldoc.Optional("workerLatency", yamldoc.Word(&p.Reader, &c.WorkerLatency, "medium", "low", "default")),
		yamldoc.Optional("networkPolicy", p.Bool(&c.NetworkPolicy)),
		yamldoc.Optional("encryptSecrets", func(n *yaml.Node, f string) {
			p.Bool(&c.EncryptSecrets)(n, f)
			c.PlainSecrets = !c.EncryptSecrets
		}),
		yamldoc.Optional("testbed", p.Bool(&c.Testbed)),
		yamldoc.Optional("apiServer", p.options(apiServerOptions, &c.APIServer)),
		yamldoc.Optional("kubelet", p.options(kubeletOptions, &c.Kubelet)),
	)
	p.checkOptions(c, field)
}

// backup reads cluster.backup, and fills in its defaults.
func (p *parser) backup(n *yaml.Node, field string) *Backup {
	b := &Backup{Every: 24 * time.Hour, Keep: 14, Directory: "/var/backups/kubeinit"}
	p.Mapping(n, field, "\"recipients:\" below it",
		yamldoc.Required("recipients", "a list with "+wantKey, func(n *yaml.Node, f string) {
			p.List(n, f, "a list of age public keys", maxNames, func(n *yaml.Node, f string) {
				key, ok := p.Scalar(n, f, wantKey)
				if to, err := age.ParseRecipients(strings.NewReader(key)); ok && (err != nil || len(to) != 1) {
					p.Fault(f, "not a public key", wantKey) // does not quote the text, which may be a private key
				}
				b.Recipients = append(b.Recipients, key)
			})
			if len(b.Recipients) == 0 && !p.Broken(f) {
				p.Fault(f, "no recipient", wantKey)
			}
		}),
		yamldoc.Optional("every", yamldoc.Parsed(&p.Reader, &b.Every, "a whole number of hours or days, such as 6h or 7d", func(text string) (time.Duration, error) {
			d, err := textfmt.ParseDuration(text)
			if d <= 0 || d%time.Hour != 0 {
				err = strconv.ErrRange
			}
			return d, err
		})),
		yamldoc.Optional("keep", yamldoc.Number(&p.Reader, &b.Keep, 1, 10000)),
		yamldoc.Optional("directory", p.Matched(&b.Directory, wantBackupDirectory, isBackupDirectory)),
	)
	return b
}

// cni reads "routes", "none" or a mapping with the file of a manifest.
func (p *parser) cni(n *yaml.Node, field string, c *CNI) {
	if n.Kind != yaml.MappingNode {
		if n.Kind == yaml.ScalarNode && n.Value == CNIManifest {
			p.Fault(field, `"manifest" without its file`, "cni: {manifest: FILE}")
			return
		}
		yamldoc.Word(&p.Reader, &c.Mode, CNIRoutes, CNINone)(n, field)
		return
	}
	c.Mode = CNIManifest
	p.Mapping(n, field, "", yamldoc.Required("manifest", "the file of a manifest", p.path(&c.Manifest)))
}

func (p *parser) site(n *yaml.Node, field string) (s Site) {
	s.Line = n.Line
	p.Mapping(n, field, "a mapping with \"name:\" and \"prefixes:\"",
		yamldoc.Required("name", wantName, p.name(&s.Name)),
		yamldoc.Optional("region", p.labelValue(&s.Region)),
		yamldoc.Optional("zone", p.labelValue(&s.Zone)),
		yamldoc.Optional("continent", yamldoc.Word(&p.Reader, &s.Geography.Continent, continents...)),
		yamldoc.Optional("country", p.country(&s.Geography.Country)),
		yamldoc.Optional("latitude", p.degrees(&s.Geography.Latitude, 90, "degrees north from -90 to 90, such as 47.38")),
		yamldoc.Optional("longitude", p.degrees(&s.Geography.Longitude, 180, "degrees east from -180 to 180, such as -46.63")),
		yamldoc.Optional("prefixes", p.prefixes(&s.Prefixes)),
		yamldoc.Optional("tenantPrefixes", p.prefixes(&s.TenantPrefixes)),
		yamldoc.Optional("tenantInternet", p.Bool(&s.TenantInternet)),
		yamldoc.Optional("podBlock", p.families(p.prefix(&s.PodBlock), p.prefix(&s.SecondBlock))),
		yamldoc.Optional("gateways", func(n *yaml.Node, f string) {
			p.List(n, f, "a list of hosts", maxHosts, func(n *yaml.Node, f string) {
				var name string
				p.name(&name)(n, f)
				s.Gateways = append(s.Gateways, name)
			})
		}),
		yamldoc.Optional("nextHop", p.families(p.address(&s.NextHop), p.address(&s.SecondNextHop))),
		yamldoc.Optional("mesh", yamldoc.Word(&p.Reader, &s.Mesh, MeshMeshd, MeshNode, MeshOpenVPN, MeshNone)),
		yamldoc.Optional("httpProxy", p.Matched(&s.HTTPProxy, "a URL without user and password, such as http://proxy.example.org:3128", proxyURL.MatchString)),
		yamldoc.Optional("noProxy", func(n *yaml.Node, f string) {
			p.List(n, f, "a list of domains, addresses and prefixes", maxNames, func(n *yaml.Node, f string) {
				var name string
				p.Matched(&name, "a domain, an address or a prefix, such as .example.org", noProxyForm.MatchString)(n, f)
				s.NoProxy = append(s.NoProxy, name)
			})
		}),
		yamldoc.Optional("via", p.name(&s.Via)),
		yamldoc.Optional("router", func(n *yaml.Node, f string) {
			p.Mapping(n, f, "\"address:\" and \"interface:\" below it",
				yamldoc.Required("address", "its address in a LAN of the site", p.address(&s.Router.Address)),
				yamldoc.Optional("interface", p.Matched(&s.Router.Interface, "the name of the tunnel's interface on the router, such as vtun0", interfaceForm.MatchString)),
			)
		}),
	)
	// Whether the key prefixes is required depends on the key mesh.
	switch {
	case p.Written(field+".prefixes") || s.Mesh == MeshNode || n.Kind != yaml.MappingNode: // present, not needed, or already reported
	case p.Broken(field + ".mesh"):
		p.Distrust(field + ".prefixes") // the site may not need prefixes, so later checks must skip them
	default:
		p.Missing(field, "prefixes", "the prefixes of its LANs, such as [192.168.10.0/24]")
	}
	return s
}

func (p *parser) prefixes(out *[]netip.Prefix) yamldoc.Read {
	return func(n *yaml.Node, f string) {
		p.List(n, f, "a list of prefixes", maxPrefixes, func(n *yaml.Node, f string) {
			var prefix netip.Prefix
			p.prefix(&prefix)(n, f)
			*out = append(*out, prefix)
		})
	}
}

func (p *parser) host(n *yaml.Node, field string) (h Host) {
	h.Line = n.Line
	p.Mapping(n, field, "a mapping with \"name:\", \"site:\", \"nodeIP:\" and \"roles:\"",
		yamldoc.Required("name", wantName, p.name(&h.Name)),
		yamldoc.Required("site", "the name of a site", p.name(&h.Site)),
		yamldoc.Required("nodeIP", "the address that the other hosts reach it by", p.families(p.address(&h.NodeIP), p.address(&h.SecondIP))),
		yamldoc.Required("roles", "control-plane, worker, loadbalancer or gateway", func(n *yaml.Node, f string) {
			p.List(n, f, "a list, such as [worker]", maxPerHost, func(n *yaml.Node, f string) {
				var role Role
				yamldoc.Word(&p.Reader, &role, ControlPlane, Worker, LoadBalancer, Gateway)(n, f)
				h.Roles = append(h.Roles, role)
			})
		}),
		yamldoc.Optional("ssh", func(n *yaml.Node, f string) { p.ssh(n, f, &h.SSH) }),
		yamldoc.Optional("containerd", yamldoc.Word(&p.Reader, &h.Containerd, ContainerdManaged, ContainerdExisting)),
		yamldoc.Optional("labels", func(n *yaml.Node, f string) { h.Labels = p.labels(n, f) }),
		yamldoc.Optional("taints", func(n *yaml.Node, f string) {
			p.List(n, f, "a list of "+wantTaint, maxPerHost, func(n *yaml.Node, f string) {
				h.Taints = append(h.Taints, p.taint(n, f))
			})
		}),
	)
	return h
}

func (p *parser) ssh(n *yaml.Node, field string, s *SSH) {
	p.Mapping(n, field, "\"address:\", \"user:\" and the like below it",
		yamldoc.Optional("address", p.sshAddress(&s.Address)),
		yamldoc.Optional("port", yamldoc.Number(&p.Reader, &s.Port, 1, 65535)),
		yamldoc.Optional("user", p.user(&s.User)),
		yamldoc.Optional("key", p.path(&s.Key)),
		yamldoc.Optional("jump", p.jump(&s.Jump)),
		yamldoc.Optional("sudo", p.Bool(&s.Sudo)),
		yamldoc.Optional("knownHosts", p.path(&s.KnownHosts)),
	)
}
