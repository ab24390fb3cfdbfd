//go:build linux

package main

import (
	"os"
	"testing"
)

func TestGuideHasTheCommandsOfTheFirstYear(t *testing.T) {
	guide, err := os.ReadFile("../../../" + operationsPage)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range firstYear {
		if _, err := e.steps(string(guide)); err != nil {
			t.Errorf("%s: %v", e.title, err)
		}
	}
	if _, err := (event{commands: []string{"kubeinit apply"}}).steps(string(guide)); err == nil {
		t.Error("a part of a command counts as written")
	}
}
