package results

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// CPUsLabel has the number of CPUs on the node of the local back end.
const CPUsLabel = planetapi.Group + "/cpus"

// facts is the set of distinct texts that the runs give for one subject, such as their machines. Most runs give the same text.
type facts map[string]bool

func (f facts) String() string {
	return cmp.Or(textfmt.Abbreviate(slices.Sorted(maps.Keys(f)), 8, "; ", "; and "), "unknown")
}

// method returns the paragraph "Method" of the report, which says how the results were made.
// Its facts come from the records of the runs that count, or from the rejected runs if no run counts.
func (r *report) method() string {
	runs := r.Records
	if len(runs) == 0 {
		runs = r.Rejected
	}
	commands, programs, machines, versions, tcp, waivers := facts{}, facts{}, facts{}, facts{}, facts{}, facts{}
	for _, run := range runs {
		if run.Command != "" {
			commands[run.Command] = true
		}
		versions[run.Versions.String()] = true
		for _, node := range run.Nodes {
			machines[node.String()] = true
		}
		for _, c := range run.Accepted {
			const invalid = false // a waived criterion does not make a run invalid
			missed := countRuns(runs, func(r Record) bool { return r.missed(c, invalid) })
			waivers[fmt.Sprintf("%s, which %d of %d runs missed", c, missed, len(runs))] = true
		}
		for _, p := range run.Pods {
			if len(p.TCP) > 0 {
				tcp[describeTCP(p.TCP)] = true
			}
			for _, c := range p.Containers {
				if c.Name != manifest.ProjectContainer { // that container only unpacks the user's files
					programs[p.Workload+" ran "+c.describe()] = true
				}
			}
		}
	}
	waived := "No criterion of validity was waived."
	if len(waivers) > 0 {
		waived = fmt.Sprintf("These criteria of validity were waived: %v.", waivers)
	}
	return strings.Join([]string{
		fmt.Sprintf("The results are those of %d runs%s; %d further attempts were rejected.", len(r.Records), r.describeParameters(),
			len(r.Rejected)),
		fmt.Sprintf("The command was: %v.", commands),
		fmt.Sprintf("The programs were: %v.", programs),
		fmt.Sprintf("The machines were: %v.", machines),
		fmt.Sprintf("The versions were: %v, with an experiment of %s.", versions, r.experiment.Version),
		fmt.Sprintf("The TCP settings were: %v.", tcp),
		waived,
	}, " ")
}

// describeParameters returns a clause such as ", with count = 4, 20", or "" if the experiment has no parameters.
func (r *report) describeParameters() string {
	var all []string
	for _, p := range r.experiment.Parameters {
		all = append(all, p.Name+" = "+textfmt.Abbreviate(p.Values, 20, ", ", " and "))
	}
	if len(all) == 0 {
		return ""
	}
	return ", with " + strings.Join(all, "; ")
}

func (v Versions) String() string {
	if v.Kubernetes == "" {
		return "planet " + v.Plugin + " with its local back end"
	}
	return fmt.Sprintf("planet %s, Kubernetes %s and the agent %s", v.Plugin, v.Kubernetes, v.PlanetAgent)
}

func (n Node) String() string {
	cpus := n.Architecture
	if count := n.Labels[CPUsLabel]; count != "" {
		cpus = strings.TrimSpace(fmt.Sprintf("%s CPUs (%s) %s", count, n.Architecture, n.CPU))
	}
	return fmt.Sprintf("%s with %s and the kernel %s", cpus, cmp.Or(n.OSImage, "Linux"), n.KernelVersion)
}

// describe returns the container's command and where that command came from, for the paragraph of method.
func (c Container) describe() string {
	command := "its entry point"
	if c.Command != "" {
		command = fmt.Sprintf("“%s”", c.Command)
	}
	switch c.Image {
	case manifest.HostImage:
		return command + " with the machine's programs"
	case manifest.ProjectImage:
		return fmt.Sprintf("%s in the project %.19s", command, c.Digest())
	}
	name, _, _ := strings.Cut(c.Image, "@")
	return fmt.Sprintf("%s in the image %s (%.19s)", command, name, c.Digest())
}

// describeTCP returns the TCP sysctls of a pod in words.
func describeTCP(settings map[string]string) string {
	largest := func(name string) string { // tcp_wmem and tcp_rmem have three sizes, of which the last is the largest
		sizes := cmp.Or(settings[name], "unknown")
		return sizes[strings.LastIndex(sizes, " ")+1:]
	}
	text := fmt.Sprintf("%s, with send buffers of up to %s bytes and receive buffers of up to %s bytes",
		cmp.Or(settings["tcp_congestion_control"], "an unknown congestion control"), largest("tcp_wmem"), largest("tcp_rmem"))
	if settings["wmem_max"] != "" { // release 0.5.0 did not record these limits
		text += fmt.Sprintf(", and limits of %s bytes for SO_SNDBUF and %s bytes for SO_RCVBUF", largest("wmem_max"), largest("rmem_max"))
	}
	return text
}
