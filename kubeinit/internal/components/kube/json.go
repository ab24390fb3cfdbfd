package kube

import "encoding/json"

// JSON encodes an API object as input for kubectl.
func JSON(o map[string]any) []byte {
	text, err := json.Marshal(o)
	if err != nil {
		panic(err) // maps, lists and strings always marshal
	}
	return text
}
