//go:build linux

package main

import (
	"bufio"
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/testbed/plugin/live"
)

//go:embed live.yaml
var liveExperiment []byte

// liveName is that of live.yaml. Each command names it, because the user may have other experiments.
const liveName = "e2e-live"

// debug does what a researcher does with a live experiment, for make e2e-live.
func (u user) debug(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	u.dir = u.home + "/project"
	err := errors.Join(u.mkdir(u.dir), os.WriteFile(u.dir+"/live.yaml", liveExperiment, 0o644),
		os.WriteFile(u.dir+"/page", []byte("hello"), 0o644))
	if err != nil {
		return err
	}
	tasks := []func(context.Context) error{u.up, u.execCommand, u.shell, u.forward, u.eventInLog, u.capture, u.partition,
		u.down, u.kill, u.inspectRun}
	var failures []error
	for _, task := range tasks {
		if err := task(ctx); err != nil {
			fmt.Fprintln(u.out, "FAILED:", err)
			failures = append(failures, err)
		}
	}
	if len(failures) > 0 {
		_ = u.down(context.WithoutCancel(ctx)) // the leftovers show a failure
	}
	result := fmt.Sprintf("live: tasks %d/%d,", len(tasks)-len(failures), len(tasks))
	return errors.Join(append(failures, harness.Conclude(u.out, result, u.leftovers()))...)
}

// on returns a command for the live experiment.
func (u user) on(ctx context.Context, verb string, args ...string) *exec.Cmd {
	return u.command(ctx, slices.Concat([]string{verb, "-e", liveName}, args)...)
}

// expect runs a command, and wants a text in its output.
func (u user) expect(cmd *exec.Cmd, want string) error {
	out, err := cmd.Output()
	if fmt.Fprintf(u.out, "%s", out); err == nil && !bytes.Contains(out, []byte(want)) {
		err = fmt.Errorf("%v: the output lacks %q", cmd.Args[1:], want)
	}
	return err
}

// await reads lines up to one that has a text, and returns that line.
func (u user) await(lines *bufio.Scanner, want string) (string, error) {
	for lines.Scan() {
		if fmt.Fprintln(u.out, lines.Text()); strings.Contains(lines.Text(), want) {
			return lines.Text(), nil
		}
	}
	return "", fmt.Errorf("the output ended without %q", want)
}

// start starts a command. stop ends the command as Ctrl-C does.
func start(cmd *exec.Cmd) (lines *bufio.Scanner, stop func() error, _ error) {
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, nil, err
	}
	return bufio.NewScanner(out), func() error { return errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()) }, cmd.Start()
}

func (u user) up(ctx context.Context) error {
	if err := u.expect(u.command(ctx, "up", "live.yaml"), "is up, with the pods web-0"); err != nil {
		return err
	}
	if u.command(ctx, "up", "live.yaml").Run() == nil {
		return errors.New("the experiment is up twice")
	}
	return nil
}

func (u user) execCommand(ctx context.Context) error {
	cmd := u.on(ctx, "exec", "web-1", "--", "sh", "-c", "cat - page /planet/location; echo; exit 7")
	cmd.Stdin = strings.NewReader("input ")
	out, _ := cmd.Output()
	return harness.Expect(fmt.Sprintf("%q %d", out, cmd.ProcessState.ExitCode()), `"input hellob\n" 7`)
}

// shell types into a shell, and interrupts a command there, which needs a controlling terminal.
func (u user) shell(ctx context.Context) error {
	master, slave, err := live.OpenTerminal()
	if err != nil {
		return err
	}
	defer master.Close()
	cmd := u.on(ctx, "exec", "web-0")
	cmd.Stdin, cmd.Stdout = slave, slave
	if err := errors.Join(cmd.Start(), slave.Close()); err != nil {
		return err
	}
	lines := bufio.NewScanner(master)
	fmt.Fprintln(master, `test -t 0 && sh -c 'echo "in $HOSTNAME"; exec sleep 600'`)
	_, err = u.await(lines, "in web-0")
	fmt.Fprint(master, "\x03")
	_, interruptErr := u.await(lines, "^C")
	fmt.Fprintln(master, "exit 0")
	return errors.Join(err, interruptErr, cmd.Wait())
}

func (u user) forward(ctx context.Context) (err error) {
	lines, stop, err := start(u.on(ctx, "forward", "web-1", "0:8000"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	line, err := u.await(lines, "forwarding")
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+strings.Fields(line)[1]+"/page", nil)
	if err != nil {
		return err
	}
	response, err := new(http.Transport).RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	return errors.Join(err, harness.Expect(string(page), "hello"))
}

// eventInLog fires the event of the file, whose own time has long passed, and follows its effect in the log.
func (u user) eventInLog(ctx context.Context) (err error) {
	if err := u.expect(u.on(ctx, "exec", "web-1", "--", "grep", "-c", "", "starts"), "1\n"); err != nil {
		return err
	}
	lines, stop, err := start(u.on(ctx, "logs", "-f", "web-1"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	if _, err := u.await(lines, "start 1"); err != nil {
		return err
	}
	if err := u.expect(u.on(ctx, "event", "0"), "kill web-1"); err != nil {
		return err
	}
	_, err = u.await(lines, "start 2")
	return err
}

func (u user) capture(ctx context.Context) error {
	pcap, err := u.on(ctx, "capture", "web-0", "--for", "3s").Output()
	if err != nil {
		return err
	}
	return u.checkRTT(ctx, pcap)
}

// checkRTT has tshark pair the echo requests with their replies. Before the shaper, they would be half the RTT apart.
func (u user) checkRTT(ctx context.Context, pcap []byte) error {
	tshark := exec.CommandContext(ctx, "tshark", "-n", "-r", "-", "-Y", "icmp.resptime", "-T", "fields", "-e", "icmp.resptime")
	tshark.Stdin = bytes.NewReader(pcap)
	out, err := tshark.Output()
	var rtts []float64
	for field := range strings.FieldsSeq(string(out)) {
		rtt, parseErr := strconv.ParseFloat(field, 64)
		rtts, err = append(rtts, rtt), errors.Join(err, parseErr)
	}
	if err != nil || len(rtts) == 0 {
		return errors.Join(errors.New("tshark finds no echo reply"), err)
	}
	slices.Sort(rtts)
	median := rtts[len(rtts)/2]
	fmt.Fprintf(u.out, "tshark: %d replies with a median RTT of %.1f ms, for a target of 200 ms\n", len(rtts), median)
	if median < 180 || median > 220 {
		return fmt.Errorf("the capture has an RTT of %.1f ms", median)
	}
	return nil
}

func (u user) partition(ctx context.Context) error {
	if err := u.expect(u.on(ctx, "event", "partition", "web-1"), "web-1"); err != nil {
		return err
	}
	return u.expect(u.on(ctx, "exec", "web-0", "--", "sh", "-c", "ping -c 1 -W 1 web-1 || echo cut off"), "cut off")
}

func (u user) down(ctx context.Context) error {
	return errors.Join(u.expect(u.on(ctx, "down"), "is down"), awaitOrphans(ctx))
}

// kill sends SIGKILL to the process that up has left, which has become our child.
func (u user) kill(ctx context.Context) error {
	if err := u.expect(u.command(ctx, "up", "live.yaml"), "is up"); err != nil {
		return err
	}
	lists, _ := filepath.Glob("/proc/self/task/*/children") // the pattern is valid
	for _, list := range lists {
		text, _ := os.ReadFile(list) // the thread may have ended
		for field := range strings.FieldsSeq(string(text)) {
			if pid, err := strconv.Atoi(field); err == nil {
				fmt.Fprintln(u.out, "\n$ kill -9", pid)
				_ = unix.Kill(pid, unix.SIGKILL) // awaitOrphans shows a failure
			}
		}
	}
	if err := awaitOrphans(ctx); err != nil {
		return err
	}
	if u.on(ctx, "logs", "web-0").Run() == nil {
		return errors.New("the experiment still answers")
	}
	return nil
}

// awaitOrphans reaps the processes that have outlived their parents, until none is left.
func awaitOrphans(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for sleep.For(ctx, 20*time.Millisecond) == nil {
		if _, err := unix.Wait4(-1, nil, unix.WNOHANG, nil); errors.Is(err, unix.ECHILD) {
			return nil
		}
	}
	return errors.New("a process of the experiment is left")
}

// inspectRun reaches a pod of a run that is measured, whose results then say so, and have the capture that the file asks for.
func (u user) inspectRun(ctx context.Context) error {
	cmd := u.command(ctx, "run", "live.yaml", "--backend", "local")
	cmd.Stderr = nil
	progress, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	lines := bufio.NewScanner(progress)
	_, err = u.await(lines, "the timeline starts")
	err = errors.Join(err, u.expect(u.on(ctx, "exec", "web-0", "--", "cat", "/planet/location"), "a"))
	_, noteErr := u.await(lines, "reached a pod during the run")
	_, _ = io.Copy(u.out, progress) // Wait reports a failure
	if err := errors.Join(err, noteErr, cmd.Wait()); err != nil {
		return err
	}
	pcap, err := os.ReadFile(u.dir + "/" + liveName + "-results/runs/001-001/pods/web-0/capture.pcap")
	return errors.Join(err, u.checkRTT(ctx, pcap))
}
