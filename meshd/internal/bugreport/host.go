package bugreport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

const (
	// maxText bounds a log and the output of a program: a router may have a million routes.
	maxText = 4 << 20
	// programTimeout is how long one program may run.
	programTimeout = 10 * time.Second
)

// AddLog adds the end of the log file name or, if name is empty, the end of the journal of the unit meshd. It returns
// only errors of the file. An error of the journal goes into missing.txt.
func (r *Report) AddLog(ctx context.Context, name string) error {
	if name == "" {
		text, err := output(ctx, "journalctl", "--quiet", "--no-pager", "--no-hostname", "--unit=meshd", "--lines=5000", "--output=short-iso-precise")
		if err == nil && text == "" {
			err = errors.New("the journal has no entries")
		}
		if err != nil {
			err = fmt.Errorf("%w; name the daemon's log with --log FILE, or for a container: docker logs meshd 2>&1 | docker exec -i meshd meshd bugreport --log - -o - >report.tar.gz", err)
		}
		r.AddText("log.txt", text, err)
		return nil
	}
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	lines := bufio.NewReader(f)
	if _, err := f.Seek(-maxText, io.SeekEnd); err == nil { // fails for a shorter file and a pipe
		// The first line is dropped, because it may begin within a secret, whose rest no pattern would find.
		_, _ = lines.ReadString('\n')
	}
	text, err := ReadText(lines)
	r.AddText("log.txt", text, nil)
	return err
}

// ruleComment matches the comments of nft and iptables-save.
var ruleComment = regexp.MustCompile(`comment ("(?:[^"\\\n]|\\.)*"|[^-\s]\S*)`)

// AddHost adds the network configuration of a Linux host. On other systems it does nothing.
func (r *Report) AddHost(ctx context.Context) {
	if runtime.GOOS != "linux" {
		return
	}
	r.addSysctls()
	r.addNetworkState(ctx)
}

// addSysctls adds the kernel's release, and the sysctls that affect forwarding. It skips those that it cannot read.
func (r *Report) addSysctls() {
	var b strings.Builder
	for _, pattern := range []string{
		"kernel/osrelease", "net/ipv4/ip_forward", "net/ipv[46]/conf/*/*forwarding", "net/ipv4/conf/*/rp_filter", "net/ipv6/conf/*/disable_ipv6",
		"net/netfilter/nf_conntrack_count", "net/netfilter/nf_conntrack_max", "net/core/[rw]mem_max",
	} {
		paths, _ := filepath.Glob("/proc/sys/" + pattern) // the patterns are valid
		for _, path := range paths {
			if value, err := os.ReadFile(path); err == nil {
				fmt.Fprintf(&b, "%s = %s", strings.TrimPrefix(path, "/proc/sys/"), value)
			}
		}
	}
	r.AddText("sysctl.txt", b.String(), nil)
}

// addNetworkState adds the addresses, routes, neighbours and firewall rules, as the usual programs print them. If a
// program is not installed, as in the container image, the text of core.DescribeHost replaces its output.
func (r *Report) addNetworkState(ctx context.Context) {
	type program struct{ file, command string }
	programs := []program{
		{"addresses.txt", "ip -s address"}, {"routes.txt", "ip route show table all"}, {"rules.txt", "ip rule"}, {"rules6.txt", "ip -6 rule"},
		{"neighbours.txt", "ip neighbour"}, {"nftables.txt", "nft list ruleset"},
	}
	if tables, _ := os.ReadFile("/proc/net/ip_tables_names"); len(tables) > 0 { // the host uses legacy iptables
		programs = append(programs, program{"iptables-legacy.txt", "iptables-legacy-save"})
	}
	describeHost := sync.OnceValues(core.DescribeHost)
	for _, p := range programs {
		words := strings.Fields(p.command)
		text, err := output(ctx, words[0], words[1:]...)
		if errors.Is(err, exec.ErrNotFound) {
			parts, _ := describeHost() // if this part is missing, the report shows the error of the program
			if part := parts[strings.TrimSuffix(p.file, ".txt")]; part != "" {
				text, err = part, nil
			}
		}
		r.AddText(p.file, ruleComment.ReplaceAllStringFunc(text, redactForeignComment), err)
	}
}

// redactForeignComment redacts the comment of a firewall rule, which is free text that may hold anything. It keeps the
// comments that Planetmesh has written.
func redactForeignComment(comment string) string {
	if strings.HasPrefix(comment, `comment "planetmesh `) {
		return comment
	}
	return `comment "` + redacted + `"`
}

// output runs a program and returns its standard output. It kills a program that prints more than maxText, and returns
// the start of that output.
func output(ctx context.Context, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, programTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return "", err
	}
	text, err := ReadText(out)
	if strings.HasSuffix(text, cutOff) {
		cancel()
		_ = cmd.Wait() // the error only says that cancel has killed the program
		return text, nil
	}
	if err = errors.Join(err, cmd.Wait()); err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return text, nil
}

// cutOff is the last line of a text that ReadText has shortened.
const cutOff = "[cut off]\n"

// ReadText reads r to its end. If r has more than maxText bytes, ReadText cuts the text after the last whole line, and
// appends the line cutOff.
func ReadText(r io.Reader) (string, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxText+1))
	text := string(b)
	if len(text) > maxText {
		text = text[:strings.LastIndexByte(text, '\n')+1] + cutOff
	}
	return text, err
}
