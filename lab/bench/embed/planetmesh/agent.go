package main

// This file is also part of each program in ../rivals, as a symbolic link: their module does not depend on ours.

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"runtime"
	"strings"
	"time"
)

// A library is what is measured. A process is the server or the client.
type library interface {
	// serve starts the server at an address of the underlay. The token, a word, tells a client how to reach it.
	serve(ctx context.Context, underlay string) (l net.Listener, token string, err error)
	// join gives a client the token. It is not timed, so it must not use the network.
	join(ctx context.Context, token string) error
	start(ctx context.Context) error
	dial(ctx context.Context) (net.Conn, error)
	// direct waits until packets take the direct path.
	direct(ctx context.Context) error
}

// blockSize is that of reads and writes.
const blockSize = 128 << 10

// runAgent takes the benchmark's commands from the kernel's loopback, a line each, and answers with a line.
func runAgent(lib library) {
	l, err := net.Listen("tcp", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	log.Print("agent is ready")
	control, err := l.Accept()
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(control); lines.Scan(); {
		command, argument, _ := strings.Cut(lines.Text(), " ")
		answer, err := runCommand(lib, command, argument)
		if err == nil {
			_, err = fmt.Fprintln(control, answer)
		}
		if err != nil {
			log.Fatalf("%s: %v", command, err)
		}
	}
}

func runCommand(lib library, command, argument string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	switch command {
	case "serve":
		l, token, err := lib.serve(ctx, argument)
		if err == nil {
			go answer(l) // ends with the process
		}
		return token, err
	case "first": // milliseconds from the start to the first answer
		if err := lib.join(ctx, argument); err != nil {
			return "", err
		}
		begin := time.Now()
		if err := lib.start(ctx); err != nil {
			return "", err
		}
		conn, err := request(ctx, lib, "g")
		if err != nil {
			return "", err
		}
		took := time.Since(begin)
		return fmt.Sprint(took.Seconds() * 1000), errors.Join(conn.Close(), lib.direct(ctx))
	case "heap": // MB
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // empties the pools
		runtime.ReadMemStats(&m)
		return fmt.Sprint(float64(m.HeapAlloc) / 1e6), nil
	case "stream": // bytes that arrive in a time after the first
		d, err := time.ParseDuration(argument)
		if err != nil {
			return "", err
		}
		n, err := download(ctx, lib, d)
		return fmt.Sprint(n), err
	}
	return "", errors.New("unknown command")
}

// request returns a connection on which the first byte of the answer has arrived.
func request(ctx context.Context, lib library, kind string) (net.Conn, error) {
	conn, err := lib.dial(ctx)
	if err != nil {
		return nil, err
	}
	if _, err := io.WriteString(conn, kind); err != nil {
		return nil, err
	}
	_, err = io.ReadFull(conn, make([]byte, 1))
	return conn, err
}

func download(ctx context.Context, lib library, d time.Duration) (total int, _ error) {
	conn, err := request(ctx, lib, "s")
	if err != nil {
		return 0, err
	}
	if err := conn.SetReadDeadline(time.Now().Add(d)); err != nil {
		return 0, err
	}
	for block := make([]byte, blockSize); ; {
		n, err := conn.Read(block)
		if total += n; os.IsTimeout(err) {
			return total, conn.Close() // the server gets a reset
		} else if err != nil {
			return 0, err
		}
	}
}

// answer sends one byte for the request "g", and an endless stream for "s".
func answer(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			log.Fatal(err)
		}
		go func() { // ends when the client closes
			defer func() { _ = conn.Close() }()
			kind := make([]byte, 1)
			_, err := conn.Read(kind)
			if err == nil {
				_, err = conn.Write(kind)
			}
			for block := make([]byte, blockSize); err == nil && kind[0] == 's'; {
				_, err = conn.Write(block)
			}
		}()
	}
}
