package deptest

import (
	"debug/elf"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// Package core imports the code that configures the kernel, so only the linker can leave that code out; see core/platform.go.
func TestProgramWithoutATUNDeviceLinksNoKernelConfiguration(t *testing.T) {
	testwait.Slow(t)
	program := filepath.Join(t.TempDir(), "http-client")
	build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-ldflags=-w", "-o", program, module+"/examples/http-client")
	build.Env = append(os.Environ(), "GOOS=linux")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	file, err := elf.Open(program)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	symbols, err := file.Symbols()
	if err != nil {
		t.Fatal(err)
	}
	unwanted := regexp.MustCompile(`^[\w./]*/(netlink\.\(\*(Handle|Conn)\)|nftables\.\(\*Conn\)|fw\.\(\*Firewall\)|` +
		`router\.\(\*kernel\)|portmap\.\(\*Mapper\)|wgctrl\.|openvpn\.|tun\.CreateTUN)`)
	for _, s := range symbols {
		if elf.ST_TYPE(s.Info) == elf.STT_FUNC && unwanted.MatchString(s.Name) {
			t.Fatalf("the program links %s; go build -ldflags=-dumpdep shows what refers to it", s.Name)
		}
	}
}
