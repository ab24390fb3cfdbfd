package command

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

func TestMain(m *testing.M) {
	time.Local = time.UTC                                                        // what is printed must not depend on where the tests run
	if name := filepath.Base(os.Args[0]); name != "meshd" && name != "program" { // else this is the program in a test
		if err := elevate(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		// A shell starts background jobs with SIGINT ignored, and meshd would inherit that. A handler is not inherited.
		if signal.Ignored(os.Interrupt) {
			signal.Notify(make(chan os.Signal, 1), os.Interrupt)
		}
	}
	// The race detector would sleep for a second at the end of every command.
	_ = os.Setenv("GORACE", "atexit_sleep_ms=0 "+os.Getenv("GORACE"))
	workFactor = 4
	testscript.Main(m, map[string]func(){"meshd": Main, "program": embeddingProgram})
}

// TestScripts runs the program as a shell would. The scripts need no
// privilege: their gateways have no device of the host and talk over loopback.
// $A, $B and $C are free UDP ports. Besides the commands of testscript there are
//
//	exits CODE PROGRAM ARGS…   run it and compare its exit code
//	until PATTERN PROGRAM ARGS…   run it until its standard output matches
//	signal NAME RUNDIR   send a signal to the daemon in the background that has this run directory
//
// A line with the condition [timing] needs an idle machine, and runs only in make timing.
func TestScripts(t *testing.T) {
	testwait.Long(t)
	testwait.Timed(t)
	var running sync.WaitGroup
	defer running.Wait()
	testscript.RunT(concurrentT{t, &running}, testscript.Params{
		Dir:                 "testdata/script",
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
		Condition: func(name string) (bool, error) {
			if name != "timing" {
				return false, fmt.Errorf("unknown condition %q", name)
			}
			return testwait.Timing(), nil
		},
		Setup: func(env *testscript.Env) error {
			for _, name := range []string{"A", "B", "C"} {
				port, err := freePort()
				if err != nil {
					return err
				}
				env.Setenv(name, strconv.Itoa(port))
			}
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"exits": exits, "until": until, "signal": sendSignal, "selfsigned": selfSigned,
		},
	})
}

// selfSigned writes a certificate and its key: selfsigned CERT KEY.
func selfSigned(ts *testscript.TestScript, _ bool, args []string) {
	public, private, err := ed25519.GenerateKey(nil)
	ts.Check(err)
	template := &x509.Certificate{NotAfter: time.Now().AddDate(1, 0, 0)}
	template.Subject.CommonName = args[0]
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	ts.Check(err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	ts.Check(err)
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}), 0o600))
	ts.Check(os.WriteFile(ts.MkAbs(args[1]), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
}

// concurrentT runs all scripts at once, whatever -parallel is: they spend most of their time waiting for timeouts.
type concurrentT struct {
	*testing.T
	running *sync.WaitGroup
}

func (t concurrentT) Parallel()     {}
func (t concurrentT) Verbose() bool { return false }

func (t concurrentT) Run(name string, script func(testscript.T)) {
	t.running.Go(func() { t.T.Run(name, func(sub *testing.T) { script(concurrentT{sub, t.running}) }) })
}

// portsTried keeps two scripts from getting the same port.
var portsTried atomic.Int32

// freePort returns an unused UDP port below the ephemeral range, so that the kernel does not give it to another socket.
func freePort() (port int, err error) {
	for range 100 {
		port = 20000 + (os.Getpid()*101+int(portsTried.Add(1)))%12000
		var conn net.PacketConn
		if conn, err = net.ListenPacket("udp", ":"+strconv.Itoa(port)); err == nil {
			return port, conn.Close()
		}
	}
	return 0, err
}

func exits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE PROGRAM ARGS…")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	got := 0
	// "meshd health" gives the daemon less than a second to answer. That is a budget, which only make timing enforces.
	testwait.True(scriptTB{ts: ts}, "the daemon answers the health check", func() bool {
		err = ts.Exec(args[1], args[2:]...)
		_, socket, _ := strings.Cut(strings.TrimSpace(ts.ReadFile("stderr")), "meshd does not answer on ")
		_, absent := os.Stat(ts.MkAbs(socket))
		return testwait.Timing() || !slices.Contains(args, "health") || socket == "" || absent != nil
	})
	if err != nil {
		exit, ok := errors.AsType[*exec.ExitError](err)
		if !ok {
			ts.Fatalf("%v", err)
		}
		got = exit.ExitCode()
	}
	if got != want {
		ts.Fatalf("exit code %d, want %d", got, want)
	}
}

func until(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: until PATTERN PROGRAM ARGS…")
	}
	pattern, err := regexp.Compile("(?m)" + args[0])
	ts.Check(err)
	testwait.Until(scriptTB{ts: ts}, func() error {
		if ts.Exec(args[1], args[2:]...) == nil && pattern.MatchString(ts.ReadFile("stdout")) {
			return nil
		}
		time.Sleep(100 * time.Millisecond) // each check starts a process
		return fmt.Errorf("no match of %q in:\n%s%s", args[0], ts.ReadFile("stdout"), ts.ReadFile("stderr"))
	})
}

// scriptTB has the methods that package testwait calls, and reports a failure with the line of the script.
type scriptTB struct {
	testing.TB
	ts *testscript.TestScript
}

func (s scriptTB) Helper()                           {}
func (s scriptTB) Fatalf(format string, args ...any) { s.ts.Fatalf(format, args...) }

var signals = map[string]os.Signal{"HUP": syscall.SIGHUP, "TERM": syscall.SIGTERM, "INT": syscall.SIGINT}

func sendSignal(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 || signals[args[0]] == nil {
		ts.Fatalf("usage: signal HUP|TERM|INT RUNDIR")
	}
	for _, cmd := range slices.Backward(ts.BackgroundCmds()) {
		if i := slices.Index(cmd.Args, "--run"); i >= 0 && i+1 < len(cmd.Args) && cmd.Args[i+1] == args[1] {
			ts.Check(cmd.Process.Signal(signals[args[0]]))
			return
		}
	}
	ts.Fatalf("%s", fmt.Sprintf("no daemon in the background has --run %s", args[1]))
}
