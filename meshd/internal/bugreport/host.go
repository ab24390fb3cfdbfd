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

	"github.com/planetmesh/planetmesh/overlay"
)

const (
	// maxText bounds a log and the output of a program: a router may have a million routes.
	maxText = 4 << 20
	// programTimeout is how long one program may run.
	programTimeout = 10 * time.Second
)

// AddLog adds the end of a log file or, without one, of the unit's journal. The error is that of the file.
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
		_, _ = lines.ReadString('\n') // a part of a line may hold a part of a secret, which no pattern finds
	}
	text, err := ReadText(lines)
	r.AddText("log.txt", text, nil)
	return err
}

// ruleComment matches the comments of nft and iptables-save.
var ruleComment = regexp.MustCompile(`comment ("(?:[^"\\\n]|\\.)*"|[^-\s]\S*)`)

// AddHost adds the network configuration of a Linux host.
func (r *Report) AddHost(ctx context.Context) {
	if runtime.GOOS != "linux" {
		return
	}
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
	programs := [][2]string{
		{"addresses.txt", "ip -s address"}, {"routes.txt", "ip route show table all"}, {"rules.txt", "ip rule"}, {"rules6.txt", "ip -6 rule"},
		{"neighbours.txt", "ip neighbour"}, {"nftables.txt", "nft list ruleset"},
	}
	if tables, _ := os.ReadFile("/proc/net/ip_tables_names"); len(tables) > 0 {
		programs = append(programs, [2]string{"iptables-legacy.txt", "iptables-legacy-save"})
	}
	described := sync.OnceValues(overlay.DescribeHost)
	for _, p := range programs {
		words := strings.Fields(p[1])
		text, err := output(ctx, words[0], words[1:]...)
		if errors.Is(err, exec.ErrNotFound) { // as in the container image
			parts, _ := described() // a part that is missing keeps its error
			if part := parts[strings.TrimSuffix(p[0], ".txt")]; part != "" {
				text, err = part, nil
			}
		}
		r.AddText(p[0], ruleComment.ReplaceAllStringFunc(text, func(comment string) string {
			if strings.HasPrefix(comment, `comment "planetmesh `) {
				return comment
			}
			return `comment "` + redacted + `"`
		}), err)
	}
}

// output runs a program and returns the start of what it prints.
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
		_ = cmd.Wait() // it was killed
		return text, nil
	}
	if err = errors.Join(err, cmd.Wait()); err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return text, nil
}

const cutOff = "[cut off]\n"

// ReadText reads whole lines of up to maxText bytes in all.
func ReadText(r io.Reader) (string, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxText+1))
	text := string(b)
	if len(text) > maxText {
		text = text[:strings.LastIndexByte(text, '\n')+1] + cutOff
	}
	return text, err
}
