package ctl

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// An answer method returns an ordinary error. Server.fail turns that error into an HTTP status code and a JSON body with
// the message and a hint, which tells the operator what to do next.

// requestError is an error in a request, with the HTTP status code of its response.
type requestError struct {
	code int
	text string
}

func (e *requestError) Error() string { return e.text }

// badRequest gives err the status 400. It returns nil for nil.
func badRequest(err error) error {
	if err == nil {
		return nil
	}
	return &requestError{http.StatusBadRequest, err.Error()}
}

// bodyError is the response to an invalid request body.
func bodyError(err error) error {
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return &requestError{http.StatusRequestEntityTooLarge, fmt.Sprintf("request larger than %d bytes", tooLarge.Limit)}
	}
	return &requestError{http.StatusBadRequest, fmt.Sprintf("request: %v", inputerr.JSON(err))}
}

// fail answers with an error and a hint. The hint comes from s.Hint, unless this package knows a more specific hint.
func (s *Server) fail(w http.ResponseWriter, err error) {
	body := failure{Error: err.Error()}
	if s.Hint != nil {
		body.Hint = s.Hint(err)
	}
	switch refusal, hasOwnHint := errors.AsType[*Error](err); {
	case hasOwnHint:
		body.Hint = refusal.Hint
	case errors.Is(err, core.ErrNotIssuer):
		if status := s.trustStatus(); len(status.Self.Issuers) > 0 {
			body.Hint = status.issuerHint()
		}
	case errors.Is(err, core.ErrNotSigner):
		body.Hint = "run this on a signer, which meshd policy show names, or run meshd issuer add GATEWAY there; " +
			"if all signers are lost: docs/organisations.md"
	case errors.Is(err, core.ErrNoAuthority):
		body.Hint = s.trustStatus().rootKeyHint("meshd certificate request --help")
	}
	s.write(w, statusOf(err), body)
}

// statusOf is the HTTP status that says most about err.
func statusOf(err error) int {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Status
	}
	if e, ok := errors.AsType[*requestError](err); ok {
		return e.code
	}
	if _, ok := errors.AsType[*core.OverlapError](err); ok {
		return http.StatusConflict
	}
	if _, ok := errors.AsType[*core.GrantError](err); ok {
		return http.StatusForbidden
	}
	if _, ok := errors.AsType[*routeset.Fault](err); ok {
		return http.StatusBadRequest
	}
	if _, ok := errors.AsType[*routeset.Error](err); ok {
		return http.StatusConflict
	}
	switch {
	case errors.Is(err, core.ErrUnknownGateway), errors.Is(err, core.ErrUnknownTicket), errors.Is(err, routeset.ErrUnknown):
		return http.StatusNotFound
	case errors.Is(err, core.ErrNoStandby), errors.Is(err, core.ErrRemovesItself), errors.Is(err, core.ErrTicketUsed),
		errors.Is(err, core.ErrOldGateway):
		return http.StatusConflict
	case errors.Is(err, core.ErrImpairment), errors.Is(err, core.ErrInvalidFlow), errors.Is(err, core.ErrTicketRequest):
		return http.StatusBadRequest
	case errors.Is(err, core.ErrNotIssuer), errors.Is(err, core.ErrNotSigner), errors.Is(err, core.ErrNoAuthority),
		errors.Is(err, core.ErrRecoverySecret):
		return http.StatusForbidden
	case errors.Is(err, core.ErrNoPath), errors.Is(err, core.ErrClosed):
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}
