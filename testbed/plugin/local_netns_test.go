//go:build integration

package plugin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend/backendtest"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend/local"
)

// TestMain lets the test program act as planet, and as the programs of its pods.
func TestMain(m *testing.M) {
	local.Dispatch()
	if os.Args[0] == "planet" {
		Main()
	}
	m.Run()
}

// researcher is an ordinary user without a kubeconfig.
type researcher struct {
	*testing.T
	home string
	env  []string // in addition to the defaults of command
}

func newResearcher(t *testing.T, experiment string) researcher {
	t.Parallel()
	r := researcher{T: t, home: filepath.Dir(writeFile(t, "test.yaml", experiment))}
	must(t, errors.Join(os.Chmod(filepath.Dir(r.home), 0o755), os.Chmod(r.home, 0o777)))
	return r
}

func (r researcher) command(args ...string) *exec.Cmd {
	return r.commandWithin(testwait.Context(r), args...)
}

func (r researcher) commandWithin(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args = args
	cmd.Dir = r.home
	cmd.Env = append([]string{"PATH=/usr/bin:/bin", "HOME=" + r.home, "TMPDIR=" + r.home}, r.env...)
	// A user namespace around the tests has no other user.
	if users, _ := os.ReadFile("/proc/self/uid_map"); os.Geteuid() == 0 && bytes.Contains(users, []byte("4294967295")) {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	}
	return cmd
}

func (r researcher) planet(code int, args string, texts ...string) {
	r.Helper()
	cmd := r.command(strings.Fields("planet " + args)...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || slices.ContainsFunc(texts, func(text string) bool { return !bytes.Contains(out, []byte(text)) }) {
		logs, _ := filepath.Glob(r.home + "/*/*/*/*/*/*.log")
		for _, file := range logs {
			text, _ := os.ReadFile(file)
			r.Logf("%s: %s", file, text)
		}
		r.Fatalf("planet %s: %v; want exit code %d and %q:\n%s", args, err, code, texts, out)
	}
}

func TestLocalMeetsTheContractOfBackEnds(t *testing.T) {
	if os.Args[0] != "contract" {
		if out, err := newResearcher(t, "").command("contract", "-test.run=^"+t.Name()+"$").CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	must(t, local.Isolate(t.Context()))
	machine, err := local.Open(os.Stderr)
	must(t, err)
	backendtest.Contract(t, machine)
}

// An experiment of this version does not depend on the verdict, and so on the load of the machine.
const unjudged = "{apiVersion: planetmesh.io/v1alpha1, kind: Experiment, metadata: {name: test}, spec: {timeout: 100s}}\n---\n"

func hostPod(script string) string {
	return unjudged + fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: app}, spec: {restartPolicy: Never,
  containers: [{name: app, image: $(planet.host), command: [sh, -exc, %q]}]}}`, script)
}

func TestLocalPodsHaveTheFieldsOfTheSubset(t *testing.T) {
	newResearcher(t, unjudged+`
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {colour: blue}}
---
{apiVersion: v1, kind: Secret, metadata: {name: key}, data: {key: c2VjcmV0}}
---
{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {clusterIP: None, selector: {app: db}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999}
      containers:
        - name: db
          image: $(planet.host)
          command: [sh, -c, "touch /tmp/ready; exec sleep 600"]
          readinessProbe: {exec: {command: [test, -e, /tmp/ready]}, timeoutSeconds: 60}
---
apiVersion: batch/v1
kind: Job
metadata: {name: app}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      volumes: [{name: data, emptyDir: {}}, {name: settings, configMap: {name: settings}}, {name: key, secret: {secretName: key}}]
      initContainers:
        - name: fails-once
          image: $(planet.host)
          command: [sh, -c, "test -e /data/file || ! touch /data/file"]
          volumeMounts: [{name: data, mountPath: /data}]
      containers:
        - name: app
          image: $(planet.host)
          securityContext: {runAsUser: 1000}
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          volumeMounts: [{name: data, mountPath: /data}, {name: settings, mountPath: /settings}, {name: key, mountPath: /key}]
          command: [sh, -exc]
          args:
            - |
              test -e /data/file
              test "$(POD) $JOB_COMPLETION_INDEX $(uname -n) $(id -u) $(cat /settings/colour /key/key)" = "app-0 0 app-0 1000 bluesecret"
              test ! -s /etc/resolv.conf
              test -t 3 3<>/dev/ptmx
              getent hosts db db-0.db db-0.db.default.svc.cluster.local > /dev/null
              echo checked,42 > /outputs/metrics.csv
`).planet(0, "run test.yaml", "the pods run on this machine", "checked 42", "fails-once restarted 1 times")
}

func TestLocalPodCannotReachOtherFilesOfItsUser(t *testing.T) {
	private := writeFile(t, "private", "leaked,1\n")
	r := newResearcher(t, hostPod(fmt.Sprintf("test -e test.yaml; test ! -e %s; touch written && exit 1; ln -sf %[1]s /planet-run/scraped.csv", private)))
	r.planet(0, "run test.yaml")
	if text, err := os.ReadFile(r.home + "/test-results/runs/001-001/run.json"); err != nil || bytes.Contains(text, []byte("leaked")) {
		t.Errorf("the runner has followed the pod's link: %v\n%s", err, text)
	}
	r.planet(1, "run test-results/test.tar.gz", "--allow-host")
	r.planet(3, "run test-results/test.tar.gz --allow-host", "undecided", "ran programs of this machine", "and the programs of this machine")
}

func TestLocalRunsOfAnEditedProgramAreNotMixed(t *testing.T) {
	r := newResearcher(t, hostPod("sh node.sh; cat /proc/uptime"))
	must(t, os.WriteFile(r.home+"/node.sh", []byte("echo 1"), 0o644))
	writeFiles(t, r.home, map[string]string{"lib/module.sh": "1", "paper.tex": "1"})
	r.planet(0, "run test.yaml")
	writeFiles(t, r.home, map[string]string{"paper.tex": "2"})
	r.planet(0, "run test.yaml", "has 1 of 1 runs")
	writeFiles(t, r.home, map[string]string{"lib/module.sh": "2"})
	r.planet(1, "run test.yaml --runs 2", "lib/module.sh differs")
	must(t, os.WriteFile(r.home+"/node.sh", []byte("echo 2"), 0o644))
	r.planet(1, "run test.yaml --runs 2", "another workload, program")
}

func TestLocalRunLeavesNothingAfterSIGKILL(t *testing.T) {
	marker := fmt.Sprint("600.", rand.Uint32())
	r := newResearcher(t, hostPod("setsid sleep "+marker+" & wait"))
	running := func() bool {
		all, _ := filepath.Glob("/proc/[0-9]*/cmdline")
		return slices.ContainsFunc(all, func(file string) bool {
			text, _ := os.ReadFile(file)
			return string(text) == "sleep\x00"+marker+"\x00"
		})
	}
	cmd := r.command("planet", "run", "test.yaml")
	must(t, cmd.Start())
	testwait.True(t, "the pod runs", running)
	must(t, cmd.Process.Kill())
	_ = cmd.Wait()
	testwait.True(t, "the pod has ended", func() bool { return !running() })
	if files, _ := filepath.Glob(r.home + "/*"); len(files) != 2 {
		t.Errorf("files %v; want only the experiment and its results", files)
	}
	r.planet(0, "clean test-results", "nothing to delete")
}

func TestLocalRunsImagesOfFilesAndOfARegistry(t *testing.T) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	reference := server.Listener.Addr().String() + "/tools:1"
	r := newResearcher(t, strings.Replace(unjudged, "timeout:", "images: {tools: root}, timeout:", 1)+`
{apiVersion: v1, kind: Pod, metadata: {name: app}, spec: {restartPolicy: Never, containers: [
  {name: a, image: tools, command: [sh, -c, "echo file,1 >> /outputs/metrics.csv"]},
  {name: b, image: "`+reference+`", command: [sh, -c, "echo pulled,2 >> /outputs/metrics.csv"]}]}}`)
	must(t, exec.Command("sh", "-ec", `mkdir "$0"; cp --parents -L -t "$0" /bin/sh $(ldd /bin/sh | grep -o '/[^ ]*')`, r.home+"/root").Run())
	r.planet(1, "run test.yaml", "test.yaml:4: Pod/app: container b: pull the image")
	r.planet(0, "image root --out tools.tar --tag "+reference)
	saved, err := tarball.ImageFromPath(r.home+"/tools.tar", nil)
	must(t, err)
	tag, err := name.NewTag(reference)
	must(t, err)
	must(t, remote.Write(tag, saved))
	r.planet(0, "run test.yaml --archive-images", "file 1", "pulled 2")
	r.planet(0, "run test-results/test.tar.gz --runs 2", "/tools@sha256:", "the same images")
}

func TestLocalAndClusterReplayEachOthersArchives(t *testing.T) {
	r := newResearcher(t, unjudged+`
{apiVersion: planetmesh.io/v1alpha1, kind: Planet, metadata: {name: test}, spec: {sites: [{name: a}, {name: b}], links: [{from: a, to: b, delay: 50ms}]}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: app}, spec: {parallelism: 2, template: {spec: {restartPolicy: Never, nodeSelector: {disk: ssd},
  containers: [{name: app, image: $(planet.image), imagePullPolicy: Never, args: [--version]}]}}}}`)
	onCluster := func(code int, file, out string) {
		synctest.Test(t, func(t *testing.T) {
			mustExit(t.Context(), t, newCluster(), code, "run "+filepath.Join(r.home, file)+" --out "+filepath.Join(r.home, out))
		})
	}
	onCluster(0, "test.yaml", "first")
	r.planet(1, "run test.yaml", "does not support nodeSelector")
	// A kubeconfig alone sends no replay to a cluster. The local pods lack the metric of the fake cluster.
	r.with("KUBECONFIG="+r.home+"/config").planet(3, "run first/test.tar.gz --out second", "run on this machine", "the same locations")
	onCluster(3, "second/test.tar.gz", "third")
	mustHave(t, r.home+"/third/comparison.csv", ",undecided\n")
}

// current is an experiment of the current version, with a Planet of one site.
func current(keys string) string {
	return fmt.Sprintf(`{apiVersion: planetmesh.io/v1alpha4, kind: Experiment, metadata: {name: test}, spec: {retries: 0, %s}}
---
{apiVersion: planetmesh.io/v1alpha1, kind: Planet, metadata: {name: test}, spec: {sites: [{name: a}], links: [{from: a, to: a, delay: 1ms}]}}
---
`, keys)
}

func hostJob(pods int, restartPolicy, script string) string {
	return fmt.Sprintf(`{apiVersion: batch/v1, kind: Job, metadata: {name: app}, spec: {parallelism: %d, template: {spec: {restartPolicy: %s,
  containers: [{name: app, image: $(planet.host), command: [sh, -ec, %q]}]}}}}`, pods, restartPolicy, `barrier() { /planet-run/planet-agent barrier "$@"; }; `+script)
}

func TestLocalPartitionCutsOffOnePodAndBarriersHaveRounds(t *testing.T) {
	const keys = "accept: [disturbance, delay, loss, event], barriers: {step: 3}, events: [{after: step, action: partition, pods: app-0}]"
	newResearcher(t, current(keys)+hostJob(3, "Never", `reach() { busybox ping -c 1 -W 1 app-$1; }
until reach 0; do :; done
first=$(barrier step 1)
if [ $HOSTNAME = app-2 ]; then while reach 0; do sleep 0.2; done; until reach 1; do :; done; fi
test $first != $(barrier step 2)
barrier step`)).planet(0, "run test.yaml", "partition of pods app-0", "number the rounds")
}

func TestLocalOneWayPartitionPassesTheOtherDirection(t *testing.T) {
	const keys = "accept: [disturbance, delay, loss, event], events: [{action: partition, pods: app-0, direction: egress}]"
	newResearcher(t, current(keys)+hostJob(2, "Never", `echoes() { awk '/^Icmp: [0-9]/ {print $10}' /proc/net/snmp; }
barrier start
while busybox ping -c 1 -W 1 app-$((1 - JOB_COMPLETION_INDEX)); do sleep 0.2; done
before=$(echoes)
for i in 1 2 3 4; do busybox ping -c 1 -W 1 app-$((1 - JOB_COMPLETION_INDEX)) && exit 1; done
echo reached$JOB_COMPLETION_INDEX,$(($(echoes) > before)) >> /outputs/metrics.csv`)).planet(0, "run test.yaml", "reached0 1, reached1 0")
}

// Both ends of a connection have the algorithm, also one that the host does not allow for its own sockets.
func TestLocalTCPHasTheSettingsOfTheFile(t *testing.T) {
	const script = `if [ $HOSTNAME = app-0 ]; then busybox nc -l -p 9000 -e sleep 600 &
else while :; do busybox nc app-0 9000 -e sleep 600 || sleep 0.2; done & fi
until ss -Htin state established | grep -w $WANT; do sleep 0.2; done
echo send,$(cut -f 3 /proc/sys/net/ipv4/tcp_wmem) >> /outputs/metrics.csv; barrier seen`
	job := func(want string) string { return hostJob(2, "Never", "WANT="+want+"; "+script) }
	const keys = waived + ", barriers: {seen: 2}, timeout: 100s"
	r := newResearcher(t, current(keys)+job("cubic"))
	r.planet(0, "run test.yaml", "send 6.7109e+07")
	mustHave(t, r.home+"/test-results/runs/001-001/run.json", `"tcp_congestion_control": "cubic"`)
	mustHave(t, r.home+"/test-results/runs/001-001/run.json", `"wmem_max": "`)
	mustHave(t, r.home+"/test-results/report.html", "bytes for SO_RCVBUF")
	writeFiles(t, r.home, map[string]string{
		"reno.yaml":    current(keys+", tcp: {congestionControl: reno, sendBuffer: 64Ki}") + job("reno"),
		"unknown.yaml": current(keys+", tcp: {congestionControl: none}") + job("none"),
	})
	r.planet(0, "run reno.yaml --out reno", "send 65536")
	r.planet(1, "run unknown.yaml --out unknown", "no TCP congestion control none", "one of: reno")
}

// The kernel allows less in a user namespace, so one run has every stage of the shaper.
func TestLocalPodBehindANATAndRatesReachesItsPeer(t *testing.T) {
	newResearcher(t, unjudged+`{apiVersion: planetmesh.io/v1alpha1, kind: Planet, metadata: {name: test}, spec: {
  sites: [{name: a}, {name: b, upload: 50mbit, download: 50mbit}], links: [{from: a, to: b, delay: 2ms, jitter: 1ms, rate: 50mbit}],
  nats: [{type: symmetric, sites: [b]}], bottlenecks: [{site: b, upload: 50mbit, download: 50mbit}]}}
---
`+hostJob(2, "Never", `if [ $HOSTNAME = app-0 ]; then
  busybox ping -c 1 -W 1 app-1 && exit 1
  exec busybox nc -l -p 9000 -e sh -c 'echo received,$(wc -c) >/outputs/metrics.csv'
fi
busybox ping -c 1 -s 4000 -W 30 app-0
until head -c 50000 /dev/zero | busybox nc app-0 9000; do sleep 0.2; done`)).planet(0, "run test.yaml", "received 50000")
}

func TestLocalCrashLoopEndsTheRunWithItsLog(t *testing.T) {
	newResearcher(t, current("")+hostJob(1, "OnFailure", "barrier start; echo unknown flag; exit 2")).
		planet(1, "run test.yaml", "| unknown flag", "exited with code 2 (Error) again")
}

// A pod gets one such warning, and the process that the restart kills must not take its place.
func TestLocalDaemonThatCrashesIsNamed(t *testing.T) {
	const script = `if mkdir /tmp/first; then trap 'exit 0' TERM; sleep 600 & echo up,1 >>/outputs/metrics.csv; wait; fi
(sh -c 'sleep 1; exit 7' & echo $! >/tmp/pid); while test -e /proc/$(cat /tmp/pid); do sleep 0.2; done`
	newResearcher(t, current(waived+", events: [{when: up, action: restart, pods: app}]")+hostJob(1, "Never", script)).
		planet(0, "run test.yaml", "pod app-0: container app: a background process ended with exit code 7")
}

// With autogroups, a nice value counts only among the processes of one session (sched(7)).
func TestLocalPodsOfACallerWithANiceValueStayInItsAutogroup(t *testing.T) {
	const group = "cat /proc/self/autogroup || echo none"
	r := newResearcher(t, hostPod("{ nice; "+group+"; } >/outputs/priority"))
	cmd := r.command("planet", "run", "test.yaml")
	priority, err := syscall.Getpriority(syscall.PRIO_PROCESS, 0)
	must(t, err)
	nice := 20 - priority // getpriority(2)
	var want []byte
	must(t, container.OnThread(func() (err error) { // the nice value belongs to the thread, which must outlive its children
		if err := syscall.Setpriority(syscall.PRIO_PROCESS, 0, max(1, nice)); err != nil {
			return err
		}
		want, err = exec.Command("sh", "-c", "nice; "+group).Output()
		return errors.Join(err, cmd.Run())
	}))
	mustHave(t, r.home+"/test-results/runs/001-001/pods/app/outputs/priority", string(want))
}

func TestLocalUpSaysWhyThePodsDoNotStart(t *testing.T) {
	const failingInit = `initContainers: [{name: init, image: $(planet.host), command: [sh, -c, "echo unknown flag; exit 2"]}], containers:`
	newResearcher(t, current("")+strings.Replace(hostJob(1, "Never", "true"), "containers:", failingInit, 1)).
		planet(1, "up test.yaml", "| unknown flag", "exited with code 2", "the experiment is not up")
}

func TestLocalProgramsThatShareACPUInvalidateTheRun(t *testing.T) {
	newResearcher(t, current("")+hostJob(1, "Never", `cpu=$(cut -d' ' -f39 /proc/self/stat); barrier start
for i in 1 2 3 4; do taskset -c $cpu sh -c 'while read -r _ waited _ </proc/self/schedstat; [ $waited -lt 1500000000 ]; do :; done; sleep 1' & done; wait`)).
		planet(3, "run test.yaml", "app-0/app waited for a CPU", "spec.accept: [disturbance]")
}
