// Package live lets the commands of a user reach the pods of that user's running experiments on this machine.
//
// Each experiment listens on an abstract Unix socket (unix(7)), which ends with its process, and which no pod can reach
// from its own network namespace. Both ends check that the other end belongs to the same user. A connection has one
// Request and one Reply. The data passes through the descriptors that come with the Request.
//
// The server is the process that runs the experiment. With planet run, the experiment is measured: it goes through a series
// of runs, each with new pods, and takes no event from the user. With planet up, the experiment has one run, which lasts
// until planet down. The clients are commands such as planet exec and planet logs.
package live

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Operation is what a Request asks for.
type Operation string

// The operations. Each comment lists the descriptors that come with the Request.
const (
	Find    Operation = "find"    // none; the reply says whether the pod exists
	Exec    Operation = "exec"    // standard input, output and error
	Logs    Operation = "logs"    // the output
	Forward Operation = "forward" // a TCP connection
	Capture Operation = "capture" // the output
	Fire    Operation = "fire"    // none
	Down    Operation = "down"    // none; the process ends in place of a reply
)

// descriptors is the number of descriptors that come with each operation.
var descriptors = map[Operation]int{Exec: 3, Logs: 1, Forward: 1, Capture: 1}

// Request has the fields that its Operation needs.
// The operation ends early when the client shuts down its sending side of the connection.
type Request struct {
	Operation      Operation
	Pod, Container string
	Command        []string
	Terminal       string // TERM, if the descriptors are a terminal
	Follow         bool
	Port           uint16
	SnapLength     int
	Event          Event
}

// Event is a fault that a user injects by hand, such as the kill or the partition of a pod.
// It is either an entry of spec.events in the experiment file, or an action on some pods.
type Event struct {
	Index     *int // into spec.events; if it is nil, the other fields describe the event
	Action    sidecar.Action
	Pods      string // the name of a pod or of a workload
	For       time.Duration
	Direction planetapi.Direction
}

// Reply ends an operation.
type Reply struct {
	Error    string
	ExitCode int
	Message  string
}

const (
	network    = "unixpacket" // keeps the boundaries of messages
	maxMessage = 128 << 10
	// UpID is the ID of an experiment that planet up has started. A user has one such experiment of each name.
	UpID = "up"
)

// prefix returns the beginning of the socket addresses of a user's experiments. NAME/ID follows.
func prefix(user string) string { return "@planetmesh/planet/" + user + "/" }

// send writes a message as JSON, and passes the descriptors of the files with it (SCM_RIGHTS).
func send[T Request | Reply](conn *net.UnixConn, message T, files ...*os.File) error {
	text, _ := json.Marshal(message) // its types cannot fail
	if len(text) > maxMessage {
		return fmt.Errorf("the command is too long; want at most %d KiB", maxMessage>>10)
	}
	var fds []int
	for _, f := range files {
		fds = append(fds, int(f.Fd()))
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	_, _, err := conn.WriteMsgUnix(text, rights, nil)
	return err
}

var errEnded = errors.New("the experiment has ended")

// receive reads a message, and the files that come with it. The caller must close the files, even after an error.
func receive[T Request | Reply](conn *net.UnixConn) (message T, files []*os.File, _ error) {
	const maxFiles, descriptorSize = 3, 4
	text := make([]byte, maxMessage)
	control := make([]byte, unix.CmsgSpace(maxFiles*descriptorSize))
	n, controlSize, _, _, err := conn.ReadMsgUnix(text, control)
	if err != nil || n == 0 {
		return message, nil, errEnded
	}
	// After an error of parsing, files are missing. Server.answer checks their number.
	messages, _ := unix.ParseSocketControlMessage(control[:controlSize])
	for _, m := range messages {
		fds, _ := unix.ParseUnixRights(&m)
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "the client's file"))
		}
	}
	err = json.Unmarshal(text[:n], &message)
	return message, files, err
}

func closeAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// checkPeer returns an error unless the process at the other end of a connection belongs to the given user.
func checkPeer(conn *net.UnixConn, user int) error {
	peer, err := peerUser(conn)
	if err == nil && peer != user {
		err = errors.New("the other end of the socket belongs to another user")
	}
	return err
}
