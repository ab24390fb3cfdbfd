//go:build linux

package main

import (
	"context"
	"io"
)

// section is a part of a run, with its own place in the document.
type section struct {
	name string
	// measure returns tables and verdicts, and writes its progress to out.
	measure func(ctx context.Context, o options, p programs, out io.Writer) (string, error)
}

// Names of the sections.
const (
	lanSection     = "lan"
	cpuSection     = "cpu"
	hubSection     = "hub"
	idleSection    = "idle"
	bloatedSection = "bloated"
	longSection    = "long"
	coresSection   = "cores"
	meshSection    = "mesh"
	serverSection  = "server"
)

// sections are those of the suite gateways.
var sections = []section{
	{lanSection, measureLAN}, {cpuSection, measureCPU}, {hubSection, measureHub}, {idleSection, measureIdle},
	{bloatedSection, measureBloated}, {longSection, measureLong}, {coresSection, measureCores}, {meshSection, measureFullMesh},
}

// target is the command that runs the section, and names its place in the document.
func (s section) target(of suite) string {
	if of.name == gateways.name || s.name != lanSection {
		return of.target + " SECTIONS=" + s.name
	}
	return of.target
}

func namesOf(list []section) (names []string) {
	for _, s := range list {
		names = append(names, s.name)
	}
	return names
}
