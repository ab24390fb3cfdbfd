package isolation

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"testing"
)

// fakeKernel keeps the rules that were loaded last.
type fakeKernel struct {
	mu    sync.Mutex
	rules string
	err   error
}

func (k *fakeKernel) Load(_ context.Context, rules string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.err == nil {
		k.rules = rules
	}
	return k.err
}

func (k *fakeKernel) has(text string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return strings.Contains(k.rules, text)
}

func (k *fakeKernel) Filters(context.Context) bool { return k.has("goto outbound") }

func (*fakeKernel) Links() ([]netip.Prefix, error) { return nil, nil }

func prefixList(texts ...string) (list []netip.Prefix) {
	for _, text := range texts {
		list = append(list, netip.MustParsePrefix(text))
	}
	return list
}

func newConfig() Config {
	return Config{
		Node: "node01", Pods: prefixList("10.128.0.0/14", "fd00:128::/48"), Services: prefixList("10.96.0.0/16", "fd00:96::/108"),
		LANs: prefixList("192.168.20.0/24", "203.0.113.0/24", "2001:db8:20::/64"), Allowed: prefixList("192.168.20.50/32"),
	}
}

// bridgeResult is a result of the plug-in bridge for the pod with number n.
func bridgeResult(n int) string {
	return fmt.Sprintf(`{"cniVersion":"1.0.0","interfaces":[{"name":"pmpods0","mac":"02:00:00:00:01:01"},{"name":"veth%[1]d","mac":"02:00:00:00:02:02"},`+
		`{"name":"eth0","mac":"02:00:00:00:00:%02[1]d","sandbox":"/var/run/netns/cni-1"}],"ips":[{"interface":2,"address":"10.128.16.%[1]d/24"}]}`, n)
}

func call(t *testing.T, table *Table, command, id, namespace, result string) (string, error) {
	t.Helper()
	env := map[string]string{"CNI_COMMAND": command, "CNI_CONTAINERID": id, "CNI_ARGS": "IgnoreUnknown=1;K8S_POD_NAME=a;K8S_POD_NAMESPACE=" + namespace}
	var out bytes.Buffer
	err := Plugin(t.Context(), table, func(key string) string { return env[key] }, strings.NewReader(`{"prevResult":`+result+`}`), &out)
	return out.String(), err
}

func mustCall(t *testing.T, table *Table, command, id, namespace string, n int) {
	t.Helper()
	if out, err := call(t, table, command, id, namespace, bridgeResult(n)); err != nil || command == "ADD" && out != bridgeResult(n) {
		t.Fatalf("%s %s: got %s, %v", command, id, out, err)
	}
}

func TestPodIsConfinedFromAddToDel(t *testing.T) {
	k := &fakeKernel{}
	table := NewTable(newConfig(), t.TempDir(), k)
	mustCall(t, table, "ADD", "a", "tenant-alice", 7)
	if !k.has("ip saddr { 10.128.16.7 } goto outbound") || !k.has(`"veth7" . 02:00:00:00:00:07`) {
		t.Errorf("after ADD:\n%s", k.rules)
	}
	for range 2 {
		mustCall(t, table, "DEL", "a", "tenant-alice", 7)
	}
	if k.has("10.128.16.7") {
		t.Errorf("after DEL:\n%s", k.rules)
	}
}

func TestOnlyPodsOfTenantsNeedTheRules(t *testing.T) {
	table := NewTable(newConfig(), t.TempDir(), &fakeKernel{err: errors.New("no nf_tables")})
	mustCall(t, table, "ADD", "dns", "kube-system", 8)
	mustCall(t, table, "DEL", "dns", "kube-system", 8)
	for _, namespace := range []string{"tenant-alice", ""} {
		if out, err := call(t, table, "ADD", "a", namespace, bridgeResult(7)); err == nil || !strings.Contains(out, `"code":999`) {
			t.Errorf("a pod of namespace %q starts without rules: %s, %v", namespace, out, err)
		}
	}
}

func TestAddressOfALostSandboxGoesToItsNewPod(t *testing.T) {
	for _, next := range []string{"tenant-bob", "default"} {
		k := &fakeKernel{}
		table := NewTable(newConfig(), t.TempDir(), k)
		mustCall(t, table, "ADD", "lost", "tenant-alice", 7)
		mustCall(t, table, "ADD", "a", "tenant-alice", 8)
		mustCall(t, table, "ADD", "b", next, 7)
		if !k.has("ip saddr { 10.128.16.8 } ip daddr { 10.128.16.8 } accept") {
			t.Errorf("alice reaches a pod of %s:\n%s", next, k.rules)
		}
	}
}

// checkResult fails if a result is accepted whose pod could change the syntax of the rules.
func checkResult(t *testing.T, result []byte) {
	t.Helper()
	if p, err := parsePod(result); err == nil {
		if text := fmt.Sprint(p.Port, p.MAC, p.Addresses); strings.ContainsAny(text, "\"\\;{}%\n") || len(p.Addresses) == 0 {
			t.Errorf("%q gives %+v", result, p)
		}
	}
}

func TestDamagedResultsGiveAnErrorOrAPlainPod(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		result := []byte(bridgeResult(7))
		result[random.IntN(len(result))] = byte(random.IntN(128))
		checkResult(t, result)
	}
}

func FuzzParsePod(f *testing.F) {
	f.Add([]byte(bridgeResult(7)))
	f.Fuzz(checkResult)
}
