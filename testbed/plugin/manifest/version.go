package manifest

import (
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// The versions of an Experiment, whose names sort in their order.
const (
	v1alpha1 = planetapi.Group + "/v1alpha1"
	v1alpha2 = planetapi.Group + "/v1alpha2"
	v1alpha3 = planetapi.Group + "/v1alpha3"
	v1alpha4 = planetapi.Group + "/v1alpha4"

	// APIVersion is the current version.
	APIVersion = v1alpha4
)

// Rules are the points in which the versions of an experiment file differ. A file keeps the rules of its version,
// because its stored results must stay comparable. All are true in the current version.
type Rules struct {
	Judged bool // the timeline waits for the workload, and invalid runs do not count

	WholeRunRates    bool // rates cover the whole run, and samples after its end do not count
	CrashLoopEndsRun bool // a container's second crash ends the run
	isolatesPods     bool // a partition of pods cuts off only those pods, and not their sites
	checksTimes      bool // a repeating event must begin, and the warm-up must end, before the run ends
	ownDisturbance   bool // accepting Delay does not accept Disturbance

	HasProject             bool // there is a project, which an archive has in place of images
	UnbuffersOutput        bool // containers get the variables that turn off output buffers
	DelayWaivesLatePackets bool // accepting Delay accepts late packets, but no other disturbance
	fixedDuration          bool // spec.duration is the length of the timeline, and does not count from the end of the Jobs
	setsTCP                bool // pods get default TCP settings

	timelineKeys bool   // spec may have seed, barriers, events and retries
	studyKeys    bool   // spec may have tcp, captures, units and predictions, and an event period, direction and timeTo
	hashMark     string // tells apart the hashes of equal files whose meaning differs
}

// RulesOf returns the rules of an apiVersion. No other code compares versions.
func RulesOf(version string) Rules {
	var r Rules
	if version >= v1alpha2 {
		r.Judged, r.timelineKeys = true, true
	}
	if version >= v1alpha3 {
		r.WholeRunRates, r.CrashLoopEndsRun = true, true
		r.isolatesPods, r.checksTimes, r.ownDisturbance = true, true, true
	}
	if version >= v1alpha4 {
		r.HasProject, r.UnbuffersOutput, r.DelayWaivesLatePackets = true, true, true
		r.fixedDuration, r.setsTCP, r.studyKeys = true, true, true
		r.hashMark = v1alpha4 + "\n"
	}
	return r
}

// refuseUnless reports a fault for each of keys that is written below field, unless the experiment's version has the keys.
func (e *Experiment) refuseUnless(has bool, r *yamldoc.Reader, field string, keys ...string) {
	if has || e.Version == "" { // an invalid version has its own fault
		return
	}
	for _, key := range keys {
		if path := yamldoc.Join(field, key); r.Written(path) {
			r.Fault(path, "this key is newer than "+e.Version, "apiVersion: "+APIVersion)
		}
	}
}
