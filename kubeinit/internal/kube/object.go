package kube

import (
	"encoding/json"
	"slices"
)

// Condition is a status condition of a pod, node or CSR.
type Condition struct{ Type, Status, Reason, Message string }

// Conditions are the conditions of one object.
type Conditions []Condition

// Readiness returns the condition Ready; false if none was reported.
func (cs Conditions) Readiness() (Condition, bool) {
	if at := slices.IndexFunc(cs, func(c Condition) bool { return c.Type == "Ready" }); at >= 0 {
		return cs[at], true
	}
	return Condition{}, false
}

// Ready reports whether the condition Ready is true.
func (cs Conditions) Ready() bool {
	c, _ := cs.Readiness()
	return c.Status == "True"
}

// JSON is the JSON form of an object of the API, which kubectl reads.
func JSON(o map[string]any) []byte {
	text, err := json.Marshal(o)
	if err != nil {
		panic(err) // maps, lists and strings always marshal
	}
	return text
}
