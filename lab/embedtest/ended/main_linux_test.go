// Package ended checks that a PostgreSQL in a LAN releases the locks of programs that have ended, and that outside
// libraries run under meshtest. The last line of its output has the results.
package ended

import (
	"fmt"
	"math"
	"os"
	"sync/atomic"
	"testing"
	"time"
)

var results struct {
	locks, libraries atomic.Int64
	slowest          atomic.Int64 // a time.Duration
}

func TestMain(m *testing.M) {
	switch os.Getenv(roleVariable) {
	case "gateway":
		runGateway()
	case "program":
		runProgram()
	}
	code := m.Run()
	fmt.Printf("ended: locks released %d/%d within %.0f s, libraries %d/%d\n",
		results.locks.Load(), len(kinds), math.Ceil(time.Duration(results.slowest.Load()).Seconds()), results.libraries.Load(), len(libraries))
	os.Exit(code)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
