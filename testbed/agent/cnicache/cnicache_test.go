package cnicache

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// result is shortened from a file of containerd 1.6.
const result = `{"kind":"cniCacheV1","containerId":"c0ffee","ifName":"eth0","networkName":"pods",
"cniArgs":[["K8S_POD_NAMESPACE","tenant-a"],["K8S_POD_NAME","p"],["K8S_POD_UID","1234"],["IgnoreUnknown","1"]],
"result":{"cniVersion":"1.0.0","ips":[{"address":"10.128.64.7/24","gateway":"10.128.64.1","interface":2}]}}`

func TestPodsComeAndGo(t *testing.T) {
	dir := t.TempDir()
	c := New(dir)
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(want []Pod) {
		t.Helper()
		if diff := cmp.Diff(want, c.Pods()); diff != "" {
			t.Fatalf("(-want +got):\n%s", diff)
		}
	}
	write("cni-loopback-c0ffee-lo", strings.Replace(result, "eth0", "lo", 1))
	for n := range len(result) {
		write("pods-c0ffee-eth0", result[:n])
		expect(nil)
	}
	write("pods-c0ffee-eth0", result)
	expect([]Pod{{"tenant-a", "1234", []string{"10.128.64.7"}}})
	os.RemoveAll(dir)
	expect(nil)
}
