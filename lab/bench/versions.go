//go:build linux

package main

import (
	"cmp"
	"context"
	"debug/buildinfo"
	"fmt"
	"os/exec"
	"regexp"
	"strings"

	"golang.org/x/sys/cpu"
)

// cpuFeatures names the instructions of this CPU that the ciphers and checksums can use.
func cpuFeatures() string {
	var names []string
	for _, feature := range []struct {
		name    string
		present bool
	}{
		{"SSSE3", cpu.X86.HasSSSE3},
		{"AVX2", cpu.X86.HasAVX2},
		{"BMI2", cpu.X86.HasBMI2},
		{"AVX-512", cpu.X86.HasAVX512F},
		{"NEON", cpu.ARM.HasNEON || cpu.ARM64.HasASIMD},
		{"AES", cpu.X86.HasAES || cpu.ARM.HasAES || cpu.ARM64.HasAES},
	} {
		if feature.present {
			names = append(names, feature.name)
		}
	}
	return cmp.Or(strings.Join(names, ", "), "none")
}

// pseudoVersion matches the version of a module without releases, which the report names by its date.
var pseudoVersion = regexp.MustCompile(`^v0\.0\.0-(\d{4})(\d\d)(\d\d).*`)

// describeSetup returns a line with the CPU's features, and the version that each compared program reports.
func describeSetup(ctx context.Context, o options, p programs) (string, error) {
	var versions []string
	for _, built := range []struct{ name, path string }{{wireguard, p.wireguard}, {tailscale, p.tailscale}, {nebula, p.nebula}} {
		if built.path == "" {
			continue
		}
		info, err := buildinfo.ReadFile(built.path)
		if err != nil {
			return "", err
		}
		versions = append(versions, built.name+" "+pseudoVersion.ReplaceAllString(info.Main.Version, "of $1-$2-$3"))
	}
	for _, given := range []struct {
		name, path string
		runs       bool
	}{{openvpn, "openvpn", o.runsOpenVPN()}, {earlier, o.earlier, o.earlier != ""}} {
		if !given.runs {
			continue
		}
		text, err := exec.CommandContext(ctx, given.path, "--version").Output() // some versions of OpenVPN exit with 1
		words := strings.Fields(strings.Replace(string(text), " version ", " ", 1))
		if len(words) < 2 {
			return "", fmt.Errorf("%s --version prints %q: %v", given.path, text, err)
		}
		versions = append(versions, given.name+" "+words[1])
	}
	return fmt.Sprintf("CPU features: %s. Other programs: %s.\n", cpuFeatures(), cmp.Or(strings.Join(versions, ", "), "none")), nil
}
