// Package kubectl reaches a cluster through the user's kubectl, which knows the kubeconfig and its ways to log in.
// Each call of a Client starts one kubectl process.
package kubectl

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// Program runs kubectl. If kubectl fails, the error has what kubectl wrote to standard error.
// If kubectl succeeds, the result stderr has that text.
type Program interface {
	Run(ctx context.Context, stdin io.Reader, stdout io.Writer, args ...string) (stderr string, err error)
}

// InPath is the kubectl in PATH.
type InPath struct{}

// Run implements Program.
func (InPath) Run(ctx context.Context, stdin io.Reader, stdout io.Writer, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "kubectl", args...)
	stderr := &head{}
	cmd.Stdout, cmd.Stderr = stdout, stderr
	cmd.WaitDelay = 5 * time.Second
	// With cmd.Stdin, cmd.Run would not return at the end of kubectl, but wait until the pending read of stdin returns.
	in, err := cmd.StdinPipe()
	if err != nil {
		return "", err
	}
	go func() {
		_, _ = io.Copy(in, stdin) // kubectl reports input that is cut off
		_ = in.Close()
	}()
	err = cmd.Run()
	message := strings.TrimSpace(string(stderr.text))
	switch {
	case err == nil:
		return message, nil
	case ctx.Err() != nil:
		return "", context.Cause(ctx)
	case message != "":
		return "", errors.New(strings.TrimPrefix(message, "error: "))
	}
	return "", fmt.Errorf("kubectl: %w", err)
}

// head keeps the beginning of what is written to it. A pod can write any amount to kubectl's standard error.
type head struct{ text []byte }

func (h *head) Write(b []byte) (int, error) {
	h.text = append(h.text, b[:min(len(b), 8192-len(h.text))]...)
	return len(b), nil
}

// Target is where a Client works.
type Target struct {
	Server    string `json:"server"`
	Namespace string `json:"namespace"`
}

// Options are kubectl's flags of these names; each may be empty.
type Options struct{ Kubeconfig, Context, Namespace string }

// Client works in one namespace of one cluster, even if the kubeconfig's current context changes meanwhile.
type Client struct {
	Target
	program  Program
	flags    []string // the flags of every call, which fix the kubeconfig, the context and the namespace
	warnings io.Writer
}

// Open reads the kubeconfig, and returns a client for the chosen context. The client writes the warnings of kubectl and
// of the API server to warnings, from several goroutines.
func Open(ctx context.Context, program Program, o Options, warnings io.Writer) (*Client, error) {
	c := &Client{program: program, flags: []string{"--kubeconfig=" + o.Kubeconfig, "--context=" + o.Context}, warnings: warnings}
	var config struct {
		Clusters []struct{ Cluster struct{ Server string } }
		Contexts []struct {
			Name    string
			Context struct{ Namespace string }
		}
	}
	err := c.JSON(ctx, &config, "config", "view", "--minify", "--output=json")
	if err == nil && (len(config.Clusters) != 1 || len(config.Contexts) != 1) {
		err = errors.New("no current context")
	}
	if err != nil {
		return nil, cli.Hint(fmt.Errorf("read the kubeconfig: %w", err), "install kubectl, and name a kubeconfig with --kubeconfig or KUBECONFIG")
	}
	c.Target = Target{config.Clusters[0].Cluster.Server, cmp.Or(o.Namespace, config.Contexts[0].Context.Namespace, "default")}
	// Name the context in all later calls, so that a change of the current context cannot redirect them.
	c.flags[1] = "--context=" + config.Contexts[0].Name
	c.flags = append(c.flags, "--namespace="+c.Namespace)
	return c, nil
}

// Run runs kubectl. If the API server has refused the request, the error matches the kubeobj.Reason of that refusal,
// such as kubeobj.ErrNotFound.
func (c *Client) Run(ctx context.Context, stdin []byte, stdout io.Writer, args ...string) error {
	return c.run(ctx, bytes.NewReader(stdin), stdout, args)
}

func (c *Client) run(ctx context.Context, stdin io.Reader, stdout io.Writer, args []string) error {
	warnings, err := c.program.Run(ctx, stdin, stdout, slices.Concat(c.flags, args)...)
	for line := range strings.Lines(warnings) {
		fmt.Fprintln(c.warnings, " ", cli.Plain(strings.TrimSpace(line)))
	}
	if err != nil {
		err = kubeobj.KubectlError(err, err.Error())
	}
	if errors.Is(err, kubeobj.ErrUnauthorized) {
		err = cli.Hint(err, "the kubeconfig has expired or was revoked; ask the cluster's operator for a new one")
	}
	return err
}

// Stream runs kubectl, and passes its output to read. An error of read ends kubectl.
func (c *Client) Stream(ctx context.Context, read func(io.Reader) error, args ...string) error {
	return c.stream(ctx, bytes.NewReader(nil), read, args)
}

func (c *Client) stream(ctx context.Context, stdin io.Reader, read func(io.Reader) error, args []string) error {
	ctx, cancel := context.WithCancel(ctx)
	r, w := io.Pipe()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		w.CloseWithError(c.run(ctx, stdin, w, args))
	}()
	defer func() {
		cancel()
		r.CloseWithError(context.Canceled)
		<-ended
	}()
	if err := read(r); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, io.LimitReader(r, 1<<20)) // the error of kubectl comes after the rest of its output
	return err
}

// JSON runs kubectl, and decodes its output.
func (c *Client) JSON(ctx context.Context, into any, args ...string) error {
	return c.Stream(ctx, func(r io.Reader) error { return json.NewDecoder(r).Decode(into) }, args...)
}

// Get reads a path of the API, and decodes the JSON. A raw path is cheaper than kubectl get RESOURCE, which first has to
// discover the API server's resources.
func (c *Client) Get(ctx context.Context, path string, into any) error {
	return c.JSON(ctx, into, "get", "--raw="+path)
}

// path returns the API path of a core resource in the client's namespace.
func (c *Client) path(resource string, query url.Values) string {
	return "/api/v1/namespaces/" + url.PathEscape(c.Namespace) + "/" + resource + "?" + query.Encode()
}

// Info describes the cluster's planet-agent. Protocol is the version of the protocol between this program and the
// planet-agent in a pod. Revision counts the compatible additions to that protocol.
type Info struct {
	Image, Protocol string
	Revision        int `json:",string"`
}

// PluginName returns the words with which the user runs this program.
func PluginName() string {
	if filepath.Base(os.Args[0]) == "planet" {
		return "planet"
	}
	return "kubectl planet"
}

// Image returns the cluster's planet-agent image.
func (c *Client) Image(ctx context.Context) (string, error) {
	info, err := c.Info(ctx)
	return info.Image, err
}

// Info reads the ConfigMap planet-info, which the installation of the test bed creates.
func (c *Client) Info(ctx context.Context) (Info, error) {
	var info struct{ Data Info }
	err := c.Get(ctx, "/api/v1/namespaces/"+planetapi.Namespace+"/configmaps/"+planetapi.Info, &info)
	if errors.Is(err, kubeobj.ErrNotFound) || errors.Is(err, kubeobj.ErrForbidden) {
		err = cli.Hint(fmt.Errorf("the test bed is not installed in this cluster: %w", err), "as an administrator: "+PluginName()+" install --image IMAGE")
	}
	return info.Data, err
}

func (c *Client) planetsPath() string {
	return "/apis/" + planetapi.APIVersion + "/namespaces/" + url.PathEscape(c.Namespace) + "/" + planetapi.Resource
}

// Planets lists the Planets of the namespace.
func (c *Client) Planets(ctx context.Context) ([]planetapi.Planet, error) {
	var list struct{ Items []planetapi.Planet }
	err := c.Get(ctx, c.planetsPath(), &list)
	return list.Items, err
}

// Planet reads a Planet.
func (c *Client) Planet(ctx context.Context, name string) (*planetapi.Planet, error) {
	p := new(planetapi.Planet)
	return p, c.Get(ctx, c.planetsPath()+"/"+url.PathEscape(name), p)
}

// Create creates the objects in a Kubernetes List, which may be nil.
// Unlike kubectl apply, Create never takes over an object that exists.
func (c *Client) Create(ctx context.Context, list []byte) error {
	if list == nil {
		return nil
	}
	err := c.Run(ctx, list, io.Discard, "create", "--filename=-")
	if errors.Is(err, kubeobj.ErrAlreadyExists) {
		err = cli.Hint(err, "rename or delete that object; if a killed experiment left it: "+PluginName()+" clean DIRECTORY")
	}
	return err
}

// Delete deletes the objects with a label until none is left, and returns their names.
func (c *Client) Delete(ctx context.Context, resources []string, label, value string) (deleted []string, err error) {
	// A controller may replace a pod before the controller learns of its own deletion. So repeat until a pass finds nothing.
	for {
		var names bytes.Buffer
		if err := c.Run(ctx, nil, &names, "delete", strings.Join(resources, ","), "--selector="+label+"="+value, "--ignore-not-found", "--output=name"); err != nil {
			return deleted, err
		}
		// An object is printed as kind/name. Other words belong to a message, such as "No resources found".
		found := slices.DeleteFunc(strings.Fields(names.String()), func(word string) bool { return !strings.Contains(word, "/") })
		if len(found) == 0 {
			return slices.Compact(slices.Sorted(slices.Values(deleted))), nil
		}
		deleted = append(deleted, found...)
	}
}

// Exec runs a command in a container, and passes its output to read.
func (c *Client) Exec(ctx context.Context, pod, container string, read func(io.Reader) error, command ...string) error {
	return c.Stream(ctx, read, append([]string{"exec", pod, "--container=" + container, "--"}, command...)...)
}

// ExecWithInput is Exec with standard input.
func (c *Client) ExecWithInput(ctx context.Context, pod, container string, stdin io.Reader, read func(io.Reader) error,
	command ...string) error {
	return c.stream(ctx, stdin, read, append([]string{"exec", pod, "--container=" + container, "--stdin", "--"}, command...))
}

// Log passes the log of a container, or of its previous instance, to read.
func (c *Client) Log(ctx context.Context, pod, container string, previous bool, read func(io.Reader) error) error {
	return c.Stream(ctx, read, "get", "--raw="+c.path("pods/"+pod+"/log", url.Values{"container": {container}, "previous": {strconv.FormatBool(previous)}}))
}
