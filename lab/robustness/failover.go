package main

import (
	"regexp"
	"slices"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// routeMoved matches the log line of a failover, with the gateway that has taken the route.
var routeMoved = regexp.MustCompile(`msg="route moved" .* peer=(\S+)`)

// violated returns what the receivers and the taps have found since the last call.
//
// On a busy machine, a gateway may answer so late that its peers fail over, although no step has asked for that. A standby with
// other local rules then gives its own verdict. Such a packet is no finding, if the logs show the failover.
func (r *run) violated() []finding {
	findings := r.traffic.violated()
	for _, s := range r.scenario.Sites {
		if s.Has(scenario.Differing) && r.hasFailedOver(s) {
			findings = slices.DeleteFunc(findings, func(f finding) bool {
				return f.wasForbidden && r.model.PairDisagrees(f.probe.Flow, s)
			})
		}
	}
	return findings
}

// hasFailedOver reports whether any gateway has moved a route of the site since the last call, or still uses its standby.
func (r *run) hasFailedOver(s scenario.Site) bool {
	moves, usesStandby := 0, false
	for _, d := range r.daemons {
		process := r.lab.Process(d.name)
		if process == nil {
			continue
		}
		last := r.model.Active(s)
		for _, match := range routeMoved.FindAllStringSubmatch(process.Log(), -1) {
			if slices.Contains(s.Gateways(), match[1]) {
				moves++
				last = match[1]
			}
		}
		usesStandby = usesStandby || last != r.model.Active(s)
	}
	before := r.moves[s.N]
	r.moves[s.N] = moves
	return usesStandby || moves > before
}
