package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestMain(m *testing.M) {
	if hosts[filepath.Base(os.Args[0])] != "" {
		main()
		return
	}
	m.Run()
}

func TestCallsAreForwardedWithInputOutputAndFailure(t *testing.T) {
	const script = `[ "$(echo manifest | kubectl apply -f -)" = said ] && ! out=$(meshd impair clear --to '*' 2>&1) &&
		[ "$out" = "said
lab: refused" ]`
	calls := make(chan string, 10)
	err := serve(t.Context(), []string{"sh", "-c", script}, func(c Call) ([]byte, error) {
		calls <- strings.Join(c.Args, " ") + " <" + string(c.Stdin)
		if c.Args[0] == "meshd" {
			return []byte("said\n"), errors.New("refused")
		}
		return []byte("said\n"), nil
	})
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"kubectl apply -f - <manifest\n", "meshd impair clear --to * <"}
	if diff := cmp.Diff(want, []string{<-calls, <-calls}); diff != "" {
		t.Errorf("calls (-want +got):\n%s", diff)
	}
}
