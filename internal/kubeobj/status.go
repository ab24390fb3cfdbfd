package kubeobj

import "strings"

// Reason is the reason of a Status with which the API server refuses a request. Test for a Reason with errors.Is.
type Reason string

// The reasons that callers distinguish.
const (
	ErrAlreadyExists Reason = "AlreadyExists"
	ErrConflict      Reason = "Conflict"
	ErrForbidden     Reason = "Forbidden"
	ErrNotFound      Reason = "NotFound"
	ErrUnauthorized  Reason = "Unauthorized"
)

func (r Reason) Error() string { return string(r) }

// KubectlError returns an error with the text of err that also matches each Reason in the output of kubectl.
// err must not be nil.
func KubectlError(err error, output string) error { return &kubectlError{err, output} }

type kubectlError struct {
	error
	output string
}

func (e *kubectlError) Unwrap() error { return e.error }

// Is searches for "Error from server (REASON)". kubectl has another message for HTTP status 401.
func (e *kubectlError) Is(target error) bool {
	reason, ok := target.(Reason)
	if reason == ErrUnauthorized {
		return strings.Contains(e.output, "You must be logged in")
	}
	return ok && strings.Contains(e.output, "("+string(reason)+")")
}
