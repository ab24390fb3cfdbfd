package kube

import (
	"encoding/json"
	"slices"
)

// Condition is one of those in the status of a pod, a node or a request for a certificate.
type Condition struct{ Type, Status, Reason, Message string }

type Conditions []Condition

// Readiness returns the condition Ready; false if none was reported.
func (cs Conditions) Readiness() (Condition, bool) {
	if at := slices.IndexFunc(cs, func(c Condition) bool { return c.Type == "Ready" }); at >= 0 {
		return cs[at], true
	}
	return Condition{}, false
}

func (cs Conditions) Ready() bool {
	c, _ := cs.Readiness()
	return c.Status == "True"
}

// JSON is the JSON form of an object of the API, which kubectl reads.
func JSON(o map[string]any) []byte {
	text, err := json.Marshal(o)
	if err != nil {
		panic(err) // maps, lists and strings always have one
	}
	return text
}
