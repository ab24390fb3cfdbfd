package kubeobj

import (
	"errors"
	"slices"
	"testing"
)

func TestKubectlErrorMatchesTheReasonsInTheOutput(t *testing.T) {
	exit := errors.New("exit status 1")
	for output, want := range map[string][]Reason{
		`Error from server (NotFound): pods "Forbidden" not found`:                          {ErrNotFound},
		"Error from server (AlreadyExists): a\nError from server (Forbidden): b":            {ErrAlreadyExists, ErrForbidden},
		"error: You must be logged in to the server (the server has asked for credentials)": {ErrUnauthorized},
		"Unable to connect to the server ()":                                                nil,
	} {
		err := KubectlError(exit, output)
		if !errors.Is(err, exit) || errors.Is(err, errors.ErrUnsupported) || err.Error() != exit.Error() {
			t.Errorf("%q: the error %q has another cause or text than %q", output, err, exit)
		}
		for _, reason := range []Reason{ErrAlreadyExists, ErrConflict, ErrForbidden, ErrNotFound, ErrUnauthorized} {
			if got := errors.Is(err, reason); got != slices.Contains(want, reason) {
				t.Errorf("%q: errors.Is(%s) = %v", output, reason, got)
			}
		}
	}
}
