package ctl

import (
	"context"
	"net/http"
	"net/url"
	"strings"
)

// Call is a route of the control socket with the types of its request and its response. The request is sent as the JSON
// body, unless *In implements wireRequest.
type Call[In, Out any] struct {
	pattern string // "METHOD PATH", as http.ServeMux takes it
	answer  answerFunc[In, Out]
	bounds  bounds
}

// answerFunc is the method of Server that answers a call.
type answerFunc[In, Out any] = func(*Server, context.Context, In) (Out, error)

func newCall[In, Out any](pattern string, answer answerFunc[In, Out]) Call[In, Out] {
	return Call[In, Out]{pattern: pattern, answer: answer, bounds: bounds{maxBody, requestTimeout}}
}

// within returns c with other bounds for the size of the body and the time of the answer.
func (c Call[In, Out]) within(b bounds) Call[In, Out] {
	c.bounds = b
	return c
}

// Do sends the request to a daemon. The errors are those of Client.
func (c Call[In, Out]) Do(ctx context.Context, client *Client, in In) (Out, error) {
	ctx, cancel := context.WithTimeout(ctx, c.bounds.time+clientGrace)
	defer cancel()
	method, path, _ := strings.Cut(c.pattern, " ")
	target, body := wireFormat(&in).encode(path)
	var out Out
	err := client.do(ctx, method, target, body, &out)
	return out, err
}

// route is a Call without its type parameters, so that the server can keep all calls in one list.
type route interface {
	muxPattern() string
	serve(*Server, http.ResponseWriter, *http.Request)
}

func (c Call[In, Out]) muxPattern() string { return c.pattern }

// serve is the server's side of Do: it decodes the request, calls the answer method, and writes the result or the error.
func (c Call[In, Out]) serve(s *Server, w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), c.bounds.time)
	defer cancel()
	r.Body = http.MaxBytesReader(w, r.Body, c.bounds.body)
	var in In
	if err := wireFormat(&in).decode(r); err != nil {
		s.fail(w, err)
		return
	}
	out, err := c.answer(s, ctx, in)
	if err != nil {
		s.fail(w, err)
		return
	}
	s.write(w, http.StatusOK, out)
}

// wireRequest converts a request to HTTP and back.
type wireRequest interface {
	// encode returns the path with its parameters, and the value of the JSON body or nil.
	encode(path string) (target string, body any)
	decode(*http.Request) error
}

// wireFormat finds these implementations by a type assertion, which would silently miss a wrong method. This line makes
// the compiler check the methods.
var _ = []wireRequest{new(Name), new(StatusRequest), new(HealthRequest), new(AuditRequest), new(PeerKeyRequest), new(RouteSetRequest)}

// wireFormat returns the format of the request to which in points.
func wireFormat(in any) wireRequest {
	if own, ok := in.(wireRequest); ok {
		return own
	}
	return jsonBody{in}
}

// jsonBody is the default wireRequest: the whole request is the JSON body.
type jsonBody struct{ value any }

func (b jsonBody) encode(path string) (string, any) { return path, b.value }
func (b jsonBody) decode(r *http.Request) error     { return readBody(r, b.value) }

// None is a request or an answer without content.
type None struct{}

func (None) encode(path string) (string, any) { return path, nil }
func (None) decode(*http.Request) error       { return nil }

// Name is a request that consists of the path parameter {name}.
type Name string

func (n *Name) encode(path string) (string, any) { return withName(path, string(*n)), nil }

func (n *Name) decode(r *http.Request) error {
	*n = Name(r.PathValue("name"))
	return nil
}

// withName fills in the parameter {name} of a path.
func withName(path, name string) string {
	return strings.Replace(path, "{name}", url.PathEscape(name), 1)
}
