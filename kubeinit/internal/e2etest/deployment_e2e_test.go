//go:build e2ekube

package e2etest

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// issuerScript starts the issuer of a separate mesh, whose proxy is the client of the replicas, and stores a ticket.
const issuerScript = `mkdir -p /tmp/issuer && cd /tmp/issuer
cat >meshd && chmod +x meshd
printf 'device: netstack\nport: 17950\nportMapping: off\nendpoints: [%s:17950]\n' "$1" >meshd.yaml
./meshd init --state state --config meshd.yaml --mesh example --site hq --prefix 10.99.0.1/32 >/dev/null
./meshd run --state state --config meshd.yaml --run run --proxy 1080 >log 2>&1 </dev/null &
echo $! >pid
for i in $(seq 60); do ./meshd status --run run >/dev/null 2>&1 && break; sleep 1; done
./meshd ticket --run run --site web --uses unlimited --ephemeral >ticket
kubectl create secret generic mesh-web --from-file ticket
`

// The replicas of examples/deployment all answer, and so do their successors after a rolling restart.
func deploymentJoinsAMesh(t *testing.T, c *cluster) {
	c.ensureInstalled()
	const example = "../../../examples/deployment"
	must := func(out []byte, err error) []byte {
		t.Helper()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return out
	}
	run := func(host string, input []byte, args ...string) {
		t.Helper()
		cmd := c.world.Host(host).Command(t.Context(), args...)
		cmd.Stdin = bytes.NewReader(input)
		must(cmd.CombinedOutput())
	}
	replica := filepath.Join(t.TempDir(), "replica")
	build := exec.CommandContext(t.Context(), "go", "build", "-o", replica, example)
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	must(build.CombinedOutput())
	var image bytes.Buffer
	must(nil, kubelab.WriteProgramImage(&image, "registry.example.org/mesh-web:1", replica))
	run("node01", image.Bytes(), "ctr", "-n", "k8s.io", "images", "import", "-")

	client := c.world.Host("master01")
	run("master01", must(os.ReadFile(program(t, "meshd"))), "sh", "-ec", issuerScript, "sh", client.Addr().String())
	defer run("master01", nil, "sh", "-c", "kill $(cat /tmp/issuer/pid)")
	run("master01", must(os.ReadFile(example+"/deployment.yaml")), "kubectl", "apply", "-f", "-")

	answered := make(map[string]bool)
	awaitReplicas := func(n int) {
		c.kubectl("rollout", "status", "deployment/mesh-web", "--timeout=180s")
		c.await(testwait.Deadline, fmt.Sprint(n, " replicas have answered"), func() (string, bool) {
			name, err := client.Exec(t.Context(), "curl", "-fsS", "--max-time", "15", "--socks5-hostname", "127.0.0.1:1080", "http://web/")
			if err == nil {
				answered[name] = true
			}
			return fmt.Sprint(answered, err), len(answered) >= n
		})
	}
	awaitReplicas(3)
	c.kubectl("rollout", "restart", "deployment/mesh-web")
	awaitReplicas(6)
	c.kubectl("delete", "deployment/mesh-web", "secret/mesh-web")
}
