package sidecar

import (
	_ "embed" // for pythonHook
	"os"
	"regexp"
	"slices"
	"strings"
)

// Python and Perl can be told to keep no samples in a buffer. That is the only protection against an end that the
// supervisor does not control, such as a kill event or the end of a pool of workers.

// pythonHook is installed as pythonHookFile in RunDir. It sets O_NONBLOCK on the descriptors that have no buffer.
//
//go:embed sitecustomize.py
var pythonHook []byte

const pythonHookFile = "sitecustomize.py"

// perlAutoflush in PERL5OPT unbuffers the standard output. The variable takes code only behind the name of a module.
const perlAutoflush = "-Mstrict();$|=1"

// environment returns the variables of the program.
func (v volumes) environment() []string {
	path := v.runPath(".")
	if own := os.Getenv("PYTHONPATH"); own != "" {
		path += ":" + own
	}
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "PYTHONPATH=") })
	if _, isSet := os.LookupEnv("PERL5OPT"); !isSet {
		env = append(env, "PERL5OPT="+perlAutoflush)
	}
	return append(env, "PYTHONPATH="+path)
}

// isPython reports whether the process is a Python interpreter.
func (p process) isPython() bool { return strings.HasPrefix(p.executable(), "python") }

// ignoresVariables matches a command line of Python with the option -E or -I.
var ignoresVariables = regexp.MustCompile(`^[^\x00]*(\x00-[WX]\x00[^\x00]*|\x00-[^cm\x00][^\x00]*)*\x00-[^WXcm\x00]*[EI]`)

// printsAtOnce reports whether the process is an interpreter that does not buffer its standard output.
func (p process) printsAtOnce() bool {
	if p.isPython() {
		return p.variable("PYTHONUNBUFFERED") != "" && !ignoresVariables.MatchString(p.commandLine())
	}
	return strings.HasPrefix(p.executable(), "perl") && strings.Contains(p.variable("PERL5OPT"), perlAutoflush)
}
