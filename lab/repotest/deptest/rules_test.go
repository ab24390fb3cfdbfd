package deptest

import "slices"

// A rule says what the packages in its scope may not import.
//
// Patterns are import paths, those of this module without the module's path: "x" is exactly x, "x/..." is x and
// everything below it, and "*x" is every package whose path ends in x. "!x" takes x out of a list.
type rule struct {
	name   string
	scope  []string // the packages that the rule applies to; none means all
	except []string // of these, the packages that are exempt
	tests  bool     // the rule applies to _test.go files too
	local  bool     // true: about imports from this module; false: about all other imports
	deny   []string // the imports that are refused; none means all
	allow  []string // of these, the imports that are allowed
}

// testSupport is the code that only tests, benchmarks and demos use. Name a new package of fakes xxxtest.
var testSupport = []string{
	"lab/...", "internal/testsupport/...", "*test", "*/memtun", "*/wgbench",
}

// pure lists the packages whose results depend on their arguments only: no socket, file or clock.
var pure = []string{
	"overlay/internal/model/...",
	"overlay/internal/datapath/codel", "overlay/internal/datapath/fq", "overlay/internal/datapath/autorate",
	"kubeinit/internal/model/plan", "kubeinit/internal/model/etcdtune",
	"internal/emulation/natbox", "internal/emulation/shaper", "internal/text/textfmt",
}

// effects is what a pure package must not import. For package time, see TestPurePackagesReadNoClock.
var effects = []string{
	"net", "net/http/...", "os/...", "syscall/...", "golang.org/x/sys/...", "golang.org/x/net/...",
	"github.com/vishvananda/...", "github.com/google/nftables/...", "github.com/hashicorp/memberlist/...",
	"github.com/quic-go/...", "golang.zx2c4.com/...",
}

// heavy is what a program that embeds overlay must not get with it, not even indirectly.
var heavy = []string{
	"github.com/spf13/...", "golang.org/x/crypto/ssh/...", "go.yaml.in/yaml/...", "gopkg.in/yaml.v2/...",
	"gopkg.in/yaml.v3/...", "sigs.k8s.io/...", "k8s.io/...", "github.com/prometheus/...", "go.opentelemetry.io/...", "gonum.org/...",
}

// The compiler already keeps meshd, kubeinit and each internal directory from being imported from outside.
var rules = []rule{
	{
		name:   "shipped code imports neither lab nor test fakes",
		except: append([]string{"examples/..."}, testSupport...), local: true, deny: testSupport,
	},
	{
		name:  "the public test packages do not import lab",
		scope: []string{"overlay/meshtest", "overlay/overlaytest"}, local: true, deny: []string{"lab/..."},
	},
	{
		name:   "shipped code does not import package testing",
		except: testSupport, deny: []string{"testing/..."},
	},
	{
		name:  "examples import only stable packages: users copy them out of the module",
		scope: []string{"examples/..."}, tests: true, local: true, deny: []string{
			"internal/...", "lab/...", "testbed/...", "overlay/core", "overlay/meshtypes",
		},
	},
	{
		name:  "kubeinit uses package overlay for its types only",
		scope: []string{"kubeinit/..."}, tests: true, local: true, deny: []string{"overlay/..."}, allow: []string{"overlay"},
	},
	{
		name:  "the library's packages do not import its public packages: overlay wires them together",
		scope: []string{"overlay/..."}, except: append([]string{"overlay", "overlay/meshnet"}, testSupport...), local: true,
		deny: []string{"overlay", "overlay/core", "overlay/meshnet", "overlay/openvpn", "overlay/wireguard"},
	},
	{
		name:  "meshnet uses only the public API of overlay",
		scope: []string{"overlay/meshnet/..."}, local: true, allow: []string{"overlay", "overlay/meshtypes", "overlay/meshnet/..."},
	},
	{
		name:  "package overlay only names what overlay/core implements",
		scope: []string{"overlay"}, local: true, allow: []string{"overlay/core", "overlay/meshtypes"},
	},
	{
		name:  "meshtypes lies below the layers, and imports only what checks and formats its values",
		scope: []string{"overlay/meshtypes"}, local: true,
		allow: []string{"overlay/internal/model/cidr", "overlay/internal/model/wire", "internal/diagnostics/inputerr", "planet"},
	},
	{
		name:  "openvpn uses sockets, TUN interfaces and the cipher only, nothing of the mesh",
		scope: []string{"overlay/openvpn/..."}, except: testSupport, local: true,
		allow: []string{
			"overlay/openvpn/...", "internal/system/sleep", "internal/system/atomicfile",
			"overlay/internal/datapath/udp", "overlay/internal/datapath/tunif", "overlay/internal/datapath/chachapoly",
		},
	},
	{
		name:  "udp and tunif import only offload, codel, nonblock, memlimit and meshtypes from this module",
		scope: []string{"overlay/internal/datapath/udp", "overlay/internal/datapath/tunif", "overlay/internal/datapath/offload"}, local: true,
		allow: []string{
			"overlay/internal/datapath/offload", "overlay/internal/datapath/codel", "overlay/internal/datapath/nonblock",
			"internal/system/memlimit", "overlay/meshtypes",
		},
	},
	{
		name:  "internal and planet lie below all programs, and import none of them",
		scope: []string{"internal/...", "planet"}, tests: true, local: true, allow: []string{"internal/...", "planet"},
	},
	{
		name:  "the test bed and the network lab do not import the library",
		scope: []string{"testbed/...", "lab/..."}, tests: true, local: true,
		except: []string{
			"lab/repotest/doctest", "lab/repotest/exampletest", "lab/bench/...", "lab/demo/...",
			"lab/experiment/...", "lab/meshlab/...", "lab/sim/...",
		},
		deny: []string{"overlay/..."},
	},
	{
		name:  "the model of the robustness test shares no code with the product",
		scope: []string{"lab/robustness/model", "lab/robustness/scenario"}, local: true,
		allow: []string{"lab/robustness/scenario"},
	},
	{
		name:  "the library has no flags, metrics, SSH, YAML or Kubernetes",
		scope: []string{"overlay/..."}, deny: slices.Concat(heavy, []string{"flag", "expvar"}),
	},
	{
		name:  "pure packages use no sockets, files or netlink",
		scope: pure, deny: effects,
	},
	{
		name: "only hostnet, the local back end and the lab use netlink",
		except: []string{"overlay/internal/host/hostnet/...", "testbed/plugin/backend/local",
			"lab/..."}, tests: true, deny: []string{"github.com/vishvananda/..."},
	},
	{
		name:   "only lpm uses bart: the compiler instantiates its generic types again in every package that reaches them",
		except: []string{"overlay/internal/model/lpm"}, tests: true, deny: []string{"github.com/gaissmai/bart/..."},
	},
	{
		name:   "only gossip uses memberlist, and labels its metrics",
		except: []string{"overlay/internal/peering/gossip/..."}, tests: true, deny: []string{"github.com/hashicorp/memberlist/...", "github.com/hashicorp/go-metrics/..."},
	},
}
