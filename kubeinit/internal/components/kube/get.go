package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Get reads an object, or a list of objects, with kubectl get. The result is nil after an error, and if the object does not exist.
func Get[T any](ctx context.Context, a *Client, args ...string) (*T, error) {
	out, err := a.Run(ctx, func() host.Command {
		c := Kubectl(slices.Concat([]string{"get"}, args, []string{"--ignore-not-found", "-o", "json"})...)
		c.Limit = 64 << 20 // a Node with its list of images has some 10 KB
		return c
	})
	if err != nil || strings.TrimSpace(out.Stdout) == "" {
		return nil, err
	}
	object := new(T)
	if err := json.Unmarshal([]byte(out.Stdout), object); err != nil {
		return nil, fmt.Errorf("kubectl get %s: %w", strings.Join(args, " "), err)
	}
	return object, nil
}

// List reads the objects that kubectl get lists.
func List[T any](ctx context.Context, a *Client, args ...string) ([]T, error) {
	list, err := Get[struct{ Items []T }](ctx, a, args...)
	if list == nil {
		return nil, err
	}
	return list.Items, nil
}

// Removed reports whether the API confirms that an object of kube-system, such as "daemonset/kube-proxy", does not exist.
// An administrator has then removed the object, and kubeinit must not create it again. Any error gives false.
func (a *Client) Removed(ctx context.Context, object string) bool {
	out, err := a.Kubectl(ctx, "-n", "kube-system", "get", object, "--ignore-not-found", "-o", "name")
	return err == nil && strings.TrimSpace(out) == ""
}

// The add-ons of kubeadm, which an administrator may remove.
const (
	KubeProxy  = "daemonset/kube-proxy"
	CoreDNS    = "deployment/coredns"
	DNSService = "service/kube-dns"
)
