package kube

import "encoding/json"

// JSON is the JSON form of an object of the API, which kubectl reads.
func JSON(o map[string]any) []byte {
	text, err := json.Marshal(o)
	if err != nil {
		panic(err) // maps, lists and strings always marshal
	}
	return text
}
