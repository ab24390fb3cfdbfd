//go:build linux

package main

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// options are what the command line says.
type options struct {
	suite    suite
	sections []section
	rounds   int
	duration time.Duration   // of one throughput measurement; the other times are multiples of it
	variants []string        // in the order of the table
	shaped   []string        // variants that only the section bloated has
	costed   []string        // variants of the section cpu
	forms    []string        // of the section cpu
	peers    []int           // numbers of busy peers in the section hub
	gateways []int           // sizes of the mesh in the section mesh
	rtts     []time.Duration // of the section long
	programs string          // folder that keeps the programs; empty means a temporary one
	out      string          // file whose generated part is replaced; empty means none
	bind     bool            // compare our Bind with the library's
	quick    bool            // shortest run that touches everything
	profiles string          // folder for CPU profiles of our endpoints; empty means none
	earlier  string          // meshd program of another revision; empty means none
	args     []string        // as given, for the report
}

// defaultOut is what a complete run changes.
const defaultOut = "docs/dev/benchmarks.md"

// parse reads the command line. Only a complete run writes a file without
// being told to, and only if it compares with no other build.
func parse(args []string) (options, error) {
	o := options{args: args, rtts: longRTTs, peers: hubSizes, gateways: fullMeshSizes, forms: formNames()}
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	flags.IntVar(&o.rounds, "rounds", 5, "rounds over all variants")
	flags.DurationVar(&o.duration, "duration", time.Second,
		"length of the shortest throughput measurement; the others are multiples of it, five times for those with a goal")
	flags.BoolVar(&o.bind, "bind", true, "compare our Bind with the library's as well")
	flags.BoolVar(&o.quick, "quick", false, "smoke test: one round of 300 ms each; the figures mean nothing")
	flags.StringVar(&o.out, "out", defaultOut, "file whose generated part is replaced; empty: none; quick and partial runs, and those with -earlier, need it to be given")
	flags.StringVar(&o.profiles, "profiles", "", "folder for CPU profiles of our OpenVPN endpoints; the last round's stay")
	flags.StringVar(&o.earlier, "earlier", "", "meshd `program` of another revision to measure beside the others")
	flags.StringVar(&o.programs, "programs", "", "`folder` whose programs are used as they are; missing ones are built into it")
	flags.Func("rtt", "only this round-trip `time` in the section long", func(text string) error {
		rtt, err := time.ParseDuration(text)
		if err != nil || rtt < time.Millisecond || rtt > maxRTT {
			return fmt.Errorf("want a duration from 1ms to %v", maxRTT)
		}
		o.rtts = []time.Duration{rtt}
		return nil
	})
	flags.Func("peers", "only this `number` of busy peers in the section hub", func(text string) error {
		busy, err := strconv.Atoi(text)
		if err != nil || busy < 1 || busy > slices.Max(hubSizes) {
			return fmt.Errorf("want a number from 1 to %d", slices.Max(hubSizes))
		}
		o.peers = []int{busy}
		return nil
	})
	flags.Func("gateways", "only this `number` of gateways in the section mesh", func(text string) error {
		size, err := strconv.Atoi(text)
		if err != nil || size < 2 || size > slices.Max(fullMeshSizes) {
			return fmt.Errorf("want a number from 2 to %d", slices.Max(fullMeshSizes))
		}
		o.gateways = []int{size}
		return nil
	})
	flags.Func("forms", "only these `forms` of traffic in the section cpu, comma-separated: "+strings.Join(formNames(), ", "), func(list string) (err error) {
		o.forms, err = subset("form", list, formNames())
		return err
	})
	parts := flags.String("sections", "", "sections of the suite "+gateways.name+", comma-separated: "+strings.Join(namesOf(sections), ", ")+"; of the suite "+endpoints.name+": lan, server; empty: all")
	name := flags.String("suite", gateways.name, "what is measured: "+gateways.name+" or "+endpoints.name)
	chosen := flags.String("variants", "", "what is compared, comma-separated; empty: all of the suite")
	if err := flags.Parse(args); err != nil {
		if errors.Is(err, flag.ErrHelp) {
			return o, err
		}
		return o, cli.Usage(err)
	}
	if flags.NArg() > 0 {
		return o, cli.Usage(fmt.Errorf("argument %q is not understood", flags.Arg(0)))
	}
	given := make(map[string]bool)
	flags.Visit(func(f *flag.Flag) { given[f.Name] = true })
	if o.quick && !given["rounds"] {
		o.rounds = 1
	}
	if o.quick && !given["duration"] {
		o.duration = 300 * time.Millisecond
	}
	if o.quick && !given["peers"] {
		o.peers = hubSizes[:1]
	}
	if o.quick && !given["gateways"] {
		o.gateways = fullMeshSizes[:1]
	}
	if o.rounds < 1 || o.duration <= 0 {
		return o, cli.Usage(fmt.Errorf("%d rounds of %v: both must be positive", o.rounds, o.duration))
	}
	var known bool
	if o.suite, known = suites[*name]; !known {
		return o, cli.Usage(fmt.Errorf("suite %q is not known", *name))
	}
	if o.earlier != "" {
		if o.suite.name != gateways.name {
			return o, cli.Usage(fmt.Errorf("-earlier is for the suite %s", gateways.name))
		}
		o.suite = withEarlier(o.earlier)
	}
	if err := errors.Join(o.chooseSections(*parts), o.choose(*chosen, given["variants"])); err != nil {
		return o, cli.Usage(err)
	}
	if given["forms"] && !o.has(cpuSection) {
		return o, cli.Usage(errors.New("-forms is for the section " + cpuSection))
	}
	if slices.Equal(o.forms, []string{latencyForm}) && !slices.Contains(o.costed, meshdTLS) {
		return o, cli.Usage(errors.New("the form " + latencyForm + " needs the variant " + meshdTLS))
	}
	withBind := o.bind
	o.bind = o.bind && o.suite.bind && o.has(lanSection)
	selectsRows := given["variants"] || given["rtt"] || given["peers"] || given["gateways"] || given["forms"]
	incomplete := o.quick || !withBind || selectsRows
	comparesBuilds := o.earlier != ""
	if !given["out"] && (incomplete || comparesBuilds) {
		o.out = ""
	}
	return o, nil
}

// chooseSections takes a comma-separated list; empty means all that the suite has.
func (o *options) chooseSections(list string) error {
	all := []section{sections[0], {serverSection, measureServers}}
	if o.suite.name == gateways.name {
		all = sections
	}
	if list == "" {
		o.sections = all
		return nil
	}
	names, err := subset("section", list, namesOf(all))
	o.sections = slices.DeleteFunc(slices.Clone(all), func(s section) bool { return !slices.Contains(names, s.name) })
	return err
}

func (o options) has(section string) bool { return slices.Contains(namesOf(o.sections), section) }

// chosenOf returns those variants of a section that the command line has not left out.
func (o options) chosenOf(variants []string) []string {
	return slices.DeleteFunc(slices.Clone(variants), func(name string) bool { return !slices.Contains(o.variants, name) })
}

// runs reports whether any section starts the processes of a variant.
func (o options) runs(variant string) bool {
	inPair := o.has(lanSection) || o.has(bloatedSection) || o.has(longSection)
	asHub := o.has(hubSection) && slices.Contains(hubVariants, variant)
	whileIdle := o.has(idleSection) && slices.Contains(idleVariants, variant)
	inMesh := o.has(meshSection) && slices.Contains(fullMeshVariants, variant)
	inCPUSection := slices.Contains(o.costed, variant)
	inOtherSection := (inPair || asHub || whileIdle || inMesh) && slices.Contains(o.variants, variant)
	return inCPUSection || inOtherSection
}

func (o options) runsOpenVPN() bool {
	return o.suite.name == endpoints.name || o.runs(openvpn) || o.runs(openvpnGCM)
}

// choose takes a comma-separated list of variants, or all if none is given.
func (o *options) choose(list string, given bool) error {
	if !o.has(cpuSection) || len(o.sections) > 1 {
		o.variants = o.suite.order()
	}
	if o.has(bloatedSection) {
		o.shaped = []string{meshdConfigured, meshdAuto}
	}
	if o.has(cpuSection) {
		if o.costed = slices.Clone(cpuOrder); o.earlier != "" {
			o.costed = append(o.costed, earlier, earlierACL, earlierNoAVX2)
		}
	}
	if !given {
		return nil
	}
	all := slices.Concat(o.variants, o.shaped, o.costed)
	slices.Sort(all)
	chosen, err := subset("variant", list, slices.Compact(all))
	for _, names := range []*[]string{&o.variants, &o.shaped, &o.costed} {
		*names = slices.DeleteFunc(*names, func(name string) bool { return !slices.Contains(chosen, name) })
	}
	return err
}

// variant returns a variant of any section.
func (o options) variant(name string) variant {
	for _, variants := range []map[string]variant{shapedVariants, cpuVariants} {
		if v, ok := variants[name]; ok {
			return v
		}
	}
	return o.suite.variants[name]
}

// subset returns the names of a comma-separated list in the order of all.
func subset(kind, list string, all []string) ([]string, error) {
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.Contains(all, name) {
			return nil, fmt.Errorf("%s %q is not one of %s", kind, name, strings.Join(all, ", "))
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(name string) bool { return !slices.Contains(names, name) }), nil
}

// limit is how long a whole run may take. Each step has its own timeout; this one ends a run that hangs in spite of them.
func (o options) limit() time.Duration {
	one := upTimeout + 20*time.Second + (30+time.Duration(len(flows)+len(forms))*judgedFactor)*o.duration
	measurements := time.Duration(o.rounds * (len(o.variants) + len(o.shaped) + len(o.costed)))
	limit := 10 * time.Minute
	for _, s := range o.sections {
		limit += measurements * one
		switch s.name { // these sections also wait for all their variants together
		case hubSection:
			limit += hubTimeout + settlingFactor*o.duration
		case meshSection:
			limit += time.Duration(len(o.gateways)*len(fullMeshVariants)) * (2*fullMeshTimeout + 150*o.duration)
		case idleSection:
			limit += time.Duration(settlingFactor+o.rounds*idleFactor) * o.duration
		}
	}
	return limit
}

// heading is the first line of a section's report.
func (o options) heading(s section, machine string, day time.Time) string {
	return fmt.Sprintf("Machine: %s. Command: `%s`, %s; %d rounds.\n", machine, o.command(s), day.Format(time.DateOnly), o.rounds)
}

// command repeats the measurement of a section. It leaves out where the files are.
func (o options) command(s section) string {
	var args []string
	for i := 0; i < len(o.args); i++ {
		name, _, inline := strings.Cut(strings.TrimLeft(o.args[i], "-"), "=")
		if !slices.Contains([]string{"out", "programs", "sections", "suite"}, name) {
			args = append(args, o.args[i])
		} else if !inline {
			i++
		}
	}
	if len(args) == 0 {
		return s.target(o.suite)
	}
	choice := "-suite " + o.suite.name
	if o.suite.name == gateways.name {
		choice = "-sections " + s.name
	} else if s.name != lanSection {
		choice += " -sections " + s.name
	}
	return "go run ./lab/bench " + choice + " " + strings.Join(args, " ")
}
