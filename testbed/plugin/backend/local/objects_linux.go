package local

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/pattern"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// objects are the validated objects of a run. There is no API server here, so readObjects does that part of its work:
// it refuses invalid objects, and every kind or field that the back end does not support.
type objects struct {
	workloads []*workload
	services  []object[serviceSpec]
	files     map[string]map[string][]byte // the files of each ConfigMap and Secret, by "Kind/name" and then by key
}

// workload is a Pod, Job, StatefulSet or Deployment.
type workload struct {
	template   // the metadata and the spec of the workload's pods
	rendered   manifest.Workload
	source     string // the file, the line and the name of the object, for error messages
	indexLabel string // the label with the index of a pod; empty if the pods have no index
}

// The labels that hold the index of a pod.
const (
	jobIndex         = "batch.kubernetes.io/job-completion-index"
	statefulSetIndex = "apps.kubernetes.io/pod-index"
)

// Names and keys become paths and host names. No API server has checked them, so the back end does.
var (
	isName = pattern.Matcher(`^[a-z0-9]([-.a-z0-9]{0,61}[a-z0-9])?$`)
	isKey  = pattern.Matcher(`^\.?[-\w][-.\w]*$`)
	// isSysctl matches the sysctls that a pod may set. They belong to a network namespace,
	// and none of them changes how the emulated links work.
	isSysctl = pattern.Matcher(`^net\.(ipv4\.(tcp_\w+|udp_\w+|ip_local_port_range|ip_local_reserved_ports)|core\.somaxconn)$`)
)

// readObjects decodes and validates the objects of a run. The error names the file and the line of each invalid object.
func readObjects(rendered *manifest.Run) (*objects, error) {
	all := &objects{files: map[string]map[string][]byte{}}
	var problems []error
	// check notes the error of the object "Kind/name". If there is no error, it checks the object's name.
	check := func(name string, err error) {
		if _, short, _ := strings.Cut(name, "/"); err == nil && !isName(short) {
			err = errors.New("metadata.name: want at most 63 lower-case letters, digits, hyphens and dots")
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("%s: %s: %w", rendered.Sources[name], name, err))
		}
	}
	for _, o := range rendered.Support { // first, because the volumes of a workload refer to ConfigMaps and Secrets
		check(o.String(), all.addSupport(o))
	}
	pods := map[string]bool{} // the names of all pods so far; a Pod "a-0" would collide with the first pod of a Job "a"
	for _, o := range rendered.Workloads {
		w, err := readWorkload(o)
		if err == nil {
			err = w.validate(all.files, rendered.Relaxed) // only a replay is Relaxed
		}
		for i := range o.Pods {
			if pods[w.podName(i)] && err == nil {
				err = fmt.Errorf("another workload also has a pod %s; rename a workload", w.podName(i))
			}
			pods[w.podName(i)] = true
		}
		check(o.Name, err)
		w.source = rendered.Sources[o.Name] + ": " + o.Name
		all.workloads = append(all.workloads, w)
	}
	for _, s := range all.services {
		check("Service/"+s.Metadata.Name, all.checkPorts(s.Spec))
	}
	return all, cli.Hint(errors.Join(problems...),
		"docs/reference/experiments.md lists the supported fields; --backend cluster has all of Kubernetes")
}

// addSupport decodes and adds an object that pods refer to.
func (all *objects) addSupport(o manifest.Object) error {
	switch o["kind"] {
	case "Service":
		s, err := decode[object[serviceSpec]](o)
		if err == nil {
			all.services = append(all.services, s)
		}
		return err
	case "ConfigMap":
		c, err := decode[configMap](o)
		return cmp.Or(err, all.addFiles(o.String(), c.BinaryData, c.Data))
	case "Secret":
		s, err := decode[secret](o)
		return cmp.Or(err, all.addFiles(o.String(), s.Data, s.StringData))
	}
	return unsupported("this kind")
}

// addFiles stores the data of a ConfigMap or a Secret, and checks that each key is a valid file name.
func (all *objects) addFiles(name string, binary map[string][]byte, texts map[string]string) error {
	files := map[string][]byte{}
	maps.Copy(files, binary)
	for key, text := range texts {
		files[key] = []byte(text)
	}
	all.files[name] = files
	for key := range files {
		if !isKey(key) || len(key) > 253 {
			return fmt.Errorf("the key %.64q; want a file name of letters, digits, hyphens, underscores and dots", key)
		}
	}
	return nil
}

// readWorkload decodes the pod template of a workload. It returns a workload even with an error.
func readWorkload(o manifest.Workload) (*workload, error) {
	w := &workload{rendered: o}
	switch o.Object["kind"] {
	case "Job":
		job, err := decode[object[jobSpec]](o.Object)
		w.template = job.Spec.Template
		if job.Spec.CompletionMode == "Indexed" {
			w.indexLabel = jobIndex
		}
		return w, err
	case "StatefulSet":
		set, err := decode[object[statefulSetSpec]](o.Object)
		w.template = set.Spec.Template
		w.Spec.Hostname = "" // each pod of a StatefulSet has its own name as its host name
		w.Spec.Subdomain = set.Spec.ServiceName
		w.indexLabel = statefulSetIndex
		return w, err
	case "Deployment":
		deployment, err := decode[object[deploymentSpec]](o.Object)
		w.template = deployment.Spec.Template
		return w, err
	}
	single, err := decode[object[podSpec]](o.Object) // the remaining kind is Pod
	w.template = template{single.Metadata, single.Spec}
	return w, err
}

func (w *workload) podName(index int) string {
	kind, name, _ := strings.Cut(w.rendered.Name, "/")
	if kind == "Pod" {
		return name
	}
	return fmt.Sprint(name, "-", index)
}

// labels returns the labels of a pod: those of the template, and those that the workload's controller would add.
func (w *workload) labels(index int) map[string]string {
	labels := map[string]string{}
	maps.Copy(labels, w.Metadata.Labels)
	if w.indexLabel != "" {
		labels[w.indexLabel] = strconv.Itoa(index)
	}
	switch kind, name, _ := strings.Cut(w.rendered.Name, "/"); kind {
	case "Job":
		labels["job-name"] = name
		labels["batch.kubernetes.io/job-name"] = name
	case "StatefulSet":
		labels["statefulset.kubernetes.io/pod-name"] = w.podName(index)
	}
	return labels
}

// sysctls returns the defaults, overridden by the sysctls in the pod's security context.
func (w *workload) sysctls(defaults map[string]string) map[string]string {
	all := map[string]string{}
	maps.Copy(all, defaults)
	for _, s := range w.Spec.SecurityContext.Sysctls {
		all[s.Name] = s.Value
	}
	return all
}

func (s serviceSpec) selects(labels map[string]string) bool {
	return planetapi.Selector{MatchLabels: s.Selector}.Matches(labels)
}

// checkPorts refuses a Service that the back end cannot provide. A Service is only a name in /etc/hosts for the
// addresses of its pods, so the Service needs a selector, and cannot translate a port to another targetPort.
func (all *objects) checkPorts(s serviceSpec) error {
	if len(s.Selector) == 0 {
		return unsupported("a Service without spec.selector")
	}
	for _, port := range s.Ports {
		// Neither a headless Service nor a port without a targetPort translates the port.
		if s.ClusterIP == "None" || port.TargetPort == "" {
			continue
		}
		for _, w := range all.workloads {
			samePort := slices.ContainsFunc(w.Spec.Containers, func(c containerSpec) bool { return c.port(port.TargetPort) == port.Port })
			for i := range w.rendered.Pods {
				if !samePort && s.selects(w.labels(i)) {
					return unsupported(fmt.Sprintf("a targetPort other than the port %d", port.Port))
				}
			}
		}
	}
	return nil
}
