package plugin

import (
	"archive/tar"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// fakeCluster answers kubectl's commands as for a tenant who may not list nodes. The pods of a Job finish two seconds
// after the Planet is created. Pod i has the address 10.0.0.i, and is at site i.
type fakeCluster struct {
	server    string
	imageID   string
	metrics   string // the file that each pod writes
	exitCode  int
	installed bool
	rtt       time.Duration
	// samples, if not nil, replaces metrics. It gets the start of the timeline.
	samples func(start time.Time) string
	// written has the files that the container has written into its working directory.
	written map[string]string
	// outputs has further files that the container has written into /outputs.
	outputs map[string]string
	// damage is written before the probes of each pod.
	damage string
	// oomKills is the number of times that each container is OOM-killed and restarted.
	oomKills int
	// problem is what the agent of a node reports.
	problem string
	// restarts is the number of times that agents restart during a run.
	restarts int
	// protocol and revision are those of the cluster's planet-agent.
	protocol string
	revision int
	// length is how long the pods run; 0 means two seconds.
	length time.Duration
	// streamed, if not nil, returns what the files of a pod have at the beginning of its stream.
	streamed func(pod string) map[string]string
	// lastFrame, if not empty, names the file of a further frame at the end of each stream.
	lastFrame string
	// ready pods have the condition Ready while they run.
	ready bool
	// stall is how long the pods stand still, five seconds after their streams have begun.
	stall time.Duration
	// resigns, if not 0, is the time on the timeline at which the pods scrape "leader,0".
	resigns time.Duration
	// deaf pods carry out no orders.
	deaf bool
	// edit, if not nil, changes the Planet that is read at a time since its creation.
	edit func(p *planetapi.Planet, age time.Duration)
	// fail, if not nil, may fail a command.
	fail func(args []string) error

	mu       sync.Mutex // guards all below
	objects  map[string]fakeObject
	released time.Time
	patches  int64
	created  []string // the lists given to create
}

type fakeObject struct {
	Kind     string
	Metadata struct {
		Name   string
		Labels map[string]string
	}
	Spec json.RawMessage
}

type fields = map[string]any

func newCluster() *fakeCluster {
	return &fakeCluster{
		server: "https://one", protocol: sidecar.Protocol, revision: sidecar.Revision, objects: map[string]fakeObject{},
		imageID: "example.org/app@sha256:1111", metrics: "latency_ms,10\nlatency_ms,30\n", rtt: 100 * time.Millisecond,
	}
}

func (c *fakeCluster) Run(ctx context.Context, stdin io.Reader, out io.Writer, args ...string) (string, error) {
	args = args[slices.IndexFunc(args, func(arg string) bool { return !strings.HasPrefix(arg, "--") }):]
	if c.fail != nil {
		if err := c.fail(args); err != nil {
			return "", err
		}
	}
	if ctx.Err() != nil {
		return "", context.Cause(ctx)
	}
	if strings.Contains(args[1], "watch=true") {
		return "", c.watch(ctx, out, strings.Contains(args[1], "/planets"))
	}
	if slices.Contains(args, "record") {
		return "", c.record(args[1], stdin, out)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	reply := json.NewEncoder(out).Encode
	switch command := strings.Join(args, " "); {
	case args[0] == "config":
		return "", reply(fields{"clusters": []fields{{"cluster": fields{"server": c.server}}}, "contexts": []fields{{"name": "c", "context": fields{"namespace": "tenant"}}}})
	case args[0] == "version":
		return "", reply(fields{"serverVersion": fields{"gitVersion": "v1.34.4"}})
	case args[0] == "create":
		text, err := io.ReadAll(stdin)
		return "", errors.Join(err, c.create(text))
	case args[0] == "patch":
		o, patch := c.objects["Planet/test"], planetapi.Planet{}
		err := errors.Join(json.Unmarshal(o.Spec, &patch.Spec), json.Unmarshal([]byte(strings.TrimPrefix(args[4], "--patch=")), &patch))
		o.Spec, _ = json.Marshal(patch.Spec)
		c.objects["Planet/test"], c.patches = o, c.patches+1
		return "", err
	case args[0] == "annotate":
	case args[0] == "delete":
		before := len(c.objects)
		maps.DeleteFunc(c.objects, func(name string, o fakeObject) bool {
			selected := args[2] == "--selector="+manifest.IDLabel+"="+o.Metadata.Labels[manifest.IDLabel] && strings.Contains(args[1], strings.ToLower(o.Kind))
			if selected {
				fmt.Fprintln(out, name)
			}
			return selected
		})
		if len(c.objects) == before {
			fmt.Fprintln(out, "No resources found") // kubectl prints this on standard output
		}
	case args[0] == "exec":
		return "", c.exec(out, args[5:])
	case strings.HasSuffix(command, "/planet-info"):
		return "", reply(fields{"data": fields{"image": "planet-agent:1", "protocol": c.protocol, "revision": fmt.Sprint(c.revision)}})
	case strings.HasSuffix(command, "/nodes"), strings.Contains(command, "/events?"), strings.Contains(command, "/planet-rtt"), strings.Contains(command, "/resourcequotas"):
		return "", errors.New("(Forbidden)")
	case strings.Contains(command, "/log?"):
		fmt.Fprintln(out, "hello")
	case strings.Contains(command, "/pods?"):
		return "", reply(fields{"items": c.pods()})
	case strings.HasSuffix(command, "/planets"):
		planets := slices.DeleteFunc(slices.Collect(maps.Values(c.objects)), func(o fakeObject) bool { return o.Kind != planetapi.Kind })
		return "", reply(fields{"items": planets})
	case strings.Contains(command, "/planets/"):
		return "", reply(c.planet())
	case args[1] == "--filename=-" && c.installed:
		fmt.Fprintln(out, "customresourcedefinition.apiextensions.k8s.io/planets.planetmesh.io")
	case args[0] != "get":
		return "", errors.New("unknown command " + command)
	}
	return "", nil
}

func (c *fakeCluster) create(text []byte) error {
	var list struct{ Items []fakeObject }
	err := json.Unmarshal(text, &list)
	c.created, c.released = append(c.created, string(text)), time.Time{}
	for _, o := range list.Items {
		name := o.Kind + "/" + o.Metadata.Name
		if _, exists := c.objects[name]; exists {
			err = errors.New("(AlreadyExists): " + name)
		} else {
			c.objects[name] = o
		}
		if o.Kind == planetapi.Kind {
			c.released, c.patches = time.Now(), 0
		}
	}
	return err
}

func (c *fakeCluster) pods() (pods []fields) {
	var job struct {
		Parallelism int
		Template    struct{ Metadata, Spec fields }
	}
	_ = json.Unmarshal(c.objects["Job/app"].Spec, &job) // no Job, no pods
	state := fields{"running": fields{}}
	if !c.released.IsZero() && time.Since(c.released) >= cmp.Or(c.length, 2*time.Second) {
		state = fields{"terminated": fields{"exitCode": c.exitCode}}
	}
	lastState := fields{}
	if c.oomKills > 0 {
		lastState["terminated"] = fields{"exitCode": 137, "reason": "OOMKilled"}
	}
	for i := range job.Parallelism {
		annotations := fields{manifest.WorkloadAnnotation: "Job/app", "batch.kubernetes.io/job-completion-index": fmt.Sprint(i)}
		pods = append(pods, fields{
			"metadata": fields{"name": fmt.Sprint("app-", i), "uid": fmt.Sprint(i), "annotations": annotations}, "spec": job.Template.Spec,
			"status": fields{"podIP": fmt.Sprint("10.0.0.", i), "conditions": []fields{{"type": "Ready", "status": map[bool]string{true: "True"}[c.ready]}}, "containerStatuses": []fields{
				{"name": manifest.WaitContainer, "state": fields{"running": fields{}}},
				{"name": "app", "imageID": c.imageID, "state": state, "restartCount": c.oomKills, "lastState": lastState},
				{"name": manifest.SidecarContainer, "state": fields{"running": fields{}}},
			}},
		})
	}
	return pods
}

func (c *fakeCluster) planet() (p planetapi.Planet) {
	_ = json.Unmarshal(c.objects["Planet/test"].Spec, &p.Spec) // the test fails without sites
	p.Status = planetapi.Status{State: planetapi.Active, Interruptions: c.restarts, StartTime: time.Now().Add(-time.Minute)}
	if p.Metadata.Generation, p.Status.ObservedGeneration = 1+c.patches, 1+c.patches; !p.Spec.StartTime.IsZero() {
		p.Status.StartTime = p.Spec.StartTime
	}
	if c.edit != nil {
		c.edit(&p, time.Since(c.released))
	}
	if c.problem != "" {
		p.Status.State, p.Status.Message = planetapi.Degraded, "node node01: "+c.problem
	}
	for i := range c.pods() {
		p.Status.Pods = append(p.Status.Pods, planetapi.Pod{Name: fmt.Sprint("app-", i), UID: fmt.Sprint(i), Location: p.Spec.Sites[i].Name, InEffect: true})
	}
	return p
}

func (c *fakeCluster) watch(ctx context.Context, out io.Writer, planets bool) error {
	for ; ctx.Err() == nil; time.Sleep(700 * time.Millisecond) {
		c.mu.Lock()
		pods := c.pods()
		var planet planetapi.Planet
		if _, exists := c.objects["Planet/test"]; planets && exists {
			planet = c.planet()
		}
		c.mu.Unlock()
		if planets {
			if pods = nil; planet.Status.State != "" {
				pods = []fields{{"metadata": planet.Metadata, "spec": planet.Spec, "status": planet.Status}}
			}
		}
		for _, p := range pods {
			if err := json.NewEncoder(out).Encode(fields{"type": "MODIFIED", "object": p}); err != nil {
				return err
			}
		}
	}
	return context.Cause(ctx)
}

func (c *fakeCluster) exec(out io.Writer, args []string) error {
	probes := func(to netip.Addr) string {
		return strings.Repeat(sidecar.Sample{To: to, Sent: time.Now(), RTT: c.rtt}.String()+"\n", 11)
	}
	if args[0] == "probe" {
		for _, to := range args[2:] {
			fmt.Fprint(out, probes(netip.MustParseAddr(to)))
		}
		return nil
	}
	w, metrics := tar.NewWriter(out), c.metrics
	if c.samples != nil {
		metrics = c.samples(time.Now().Add(-time.Minute))
	}
	files := map[string]string{
		sidecar.MetricsFile: metrics, sidecar.SamplesFile: c.damage + probes(netip.MustParseAddr("10.0.0.0")), "deep/file.txt": "data",
	}
	maps.Copy(files, c.outputs)
	for name, text := range c.written {
		files[sidecar.WrittenDir+"/app/"+name] = text
	}
	for name, text := range files {
		if err := w.WriteHeader(&tar.Header{Name: name, Size: int64(len(text))}); err != nil {
			return err
		}
		fmt.Fprint(w, text)
	}
	return w.Close()
}

// record carries out the orders of the last Control, each at its time. The tests of package sidecar cover the real command.
func (c *fakeCluster) record(pod string, in io.Reader, out io.Writer) error {
	files := map[string]string{}
	if c.streamed != nil {
		files = c.streamed(pod)
	}
	send := func(file string, offset int, text string) {
		_ = json.NewEncoder(out).Encode(sidecar.Frame{Time: time.Now(), File: file, Offset: int64(offset), Size: int64(len(text))})
		_, _ = io.WriteString(out, text)
	}
	began := time.Now()
	send("", 0, "")
	for name, text := range files {
		send(name, 0, text)
	}
	var control sidecar.Control
	for decoder := json.NewDecoder(in); !control.Stop; {
		if err := decoder.Decode(&control); err != nil {
			return err
		}
		if start := control.Barriers[sidecar.StartBarrier]; c.resigns > 0 && time.Now().Before(start) {
			time.Sleep(time.Until(start.Add(c.resigns)))
			send(sidecar.ScrapedFile, len(files[sidecar.ScrapedFile]), "leader,0\n")
		}
	}
	var journal strings.Builder
	for i, o := range control.Orders {
		if !c.deaf && o.At.Before(time.Now()) {
			_ = json.NewEncoder(&journal).Encode(sidecar.Entry{Time: o.At, Container: "app", Order: i + 1})
		}
	}
	if c.revision >= 2 {
		stalled := began.Add(5 * time.Second)
		_ = json.NewEncoder(&journal).Encode(sidecar.Entry{Time: stalled, Awake: &sidecar.Awake{Since: began.Add(-time.Second)}})
		_ = json.NewEncoder(&journal).Encode(sidecar.Entry{Time: time.Now(), Awake: &sidecar.Awake{Since: stalled.Add(c.stall), ToEnd: true}})
	}
	send(sidecar.JournalFile, len(files[sidecar.JournalFile]), journal.String())
	if c.lastFrame != "" {
		send(c.lastFrame, 0, "{}")
	}
	return nil
}
