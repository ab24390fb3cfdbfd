package steps

import "slices"

// condition is one of those in the status of a pod, a node or a request for a certificate.
type condition struct{ Type, Status, Reason, Message string }

type conditions []condition

// readiness returns the condition Ready; false if none was reported.
func (cs conditions) readiness() (condition, bool) {
	if at := slices.IndexFunc(cs, func(c condition) bool { return c.Type == "Ready" }); at >= 0 {
		return cs[at], true
	}
	return condition{}, false
}

func (cs conditions) ready() bool {
	c, _ := cs.readiness()
	return c.Status == "True"
}
