package doctor

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestSlowCipherGetsTheRemediesThatApply(t *testing.T) {
	const cpuType = "give a virtual machine the CPU type host or x86-64-v3"
	for _, c := range []struct {
		arch, cipher string
		datapath     core.Datapath
		want         string
	}{
		{"amd64", "avx2", core.DatapathUserspace, ""},
		{"arm", "neon", core.DatapathUserspace, ""},
		{"mips", "", core.DatapathKernel, ""},
		{"amd64", "ssse3", core.DatapathUserspace, cpuType + `, or set "datapath: kernel"`},
		{"amd64", "generic", "", cpuType},
		{"arm", "generic", core.DatapathWireGuardGo, `set "datapath: userspace", or set "datapath: kernel"`},
		{"mips", "generic", core.DatapathWireGuardGo, `set "datapath: kernel"`},
		{"arm", "scalar", "", "use a machine with AVX2 or NEON"},
	} {
		var got string
		for _, f := range ofCipher(core.SelfStatus{Cipher: c.cipher, Datapath: c.datapath}, c.arch) {
			_, got, _ = strings.Cut(f.Fix, ", ")
		}
		if got != c.want {
			t.Errorf("%s, %q, data path %q: the remedy is %q, want %q", c.arch, c.cipher, c.datapath, got, c.want)
		}
	}
}
