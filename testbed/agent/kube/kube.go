// Package kube reads and patches Kubernetes objects as our own small types. It uses the dynamic client of client-go:
// the typed clients would triple the size of the binary and the time to build it.
package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// The resources that we use.
var (
	Planets    = schema.GroupVersionResource{Group: planetapi.Group, Version: planetapi.Version, Resource: planetapi.Resource}
	Pods       = schema.GroupVersionResource{Version: "v1", Resource: "pods"}
	Services   = schema.GroupVersionResource{Version: "v1", Resource: "services"}
	ConfigMaps = schema.GroupVersionResource{Version: "v1", Resource: "configmaps"}
	Leases     = schema.GroupVersionResource{Group: "coordination.k8s.io", Version: "v1", Resource: "leases"}
	Webhooks   = schema.GroupVersionResource{Group: "admissionregistration.k8s.io", Version: "v1", Resource: "validatingwebhookconfigurations"}
)

// Client is a connection to the API server.
type Client struct {
	api dynamic.Interface
	log *slog.Logger
}

// InCluster returns the client of the pod's service account.
func InCluster(log *slog.Logger) (*Client, error) {
	config, err := rest.InClusterConfig()
	if err != nil {
		return nil, err
	}
	// -1 turns the client's rate limit off. With the default of 5 requests a second, a large experiment would take minutes
	// to start. The API server has its own flow control.
	config.QPS = -1
	api, err := dynamic.NewForConfig(config)
	return &Client{api: api, log: log}, err
}

// Target is an object, or its status.
type Target struct {
	Resource        schema.GroupVersionResource
	Namespace, Name string
	Status          bool
}

// Patch sends a value as a patch of the given type.
func Patch[T any](ctx context.Context, c *Client, target Target, kind types.PatchType, patch T) error {
	body, err := json.Marshal(patch)
	if err != nil {
		return err
	}
	options := metav1.PatchOptions{FieldManager: planetapi.Agent}
	if kind == types.ApplyPatchType { // a server-side apply takes over the fields that another manager owns
		options.Force = new(true)
	}
	var subresources []string
	if target.Status {
		subresources = []string{"status"}
	}
	if _, err := c.api.Resource(target.Resource).Namespace(target.Namespace).Patch(ctx, target.Name, kind, body, options, subresources...); err != nil {
		return fmt.Errorf("patch %s %s/%s: %w", target.Resource.Resource, target.Namespace, target.Name, err)
	}
	return nil
}

// Cache holds all objects of a resource, decoded into T. The values are shared and must not be changed.
type Cache[T any] struct{ informer cache.SharedIndexInformer }

// entry is what the informer stores: the metadata that it needs, and our value.
type entry[T any] struct {
	metav1.ObjectMeta
	value *T
}

// Watch keeps a Cache up to date until ctx ends. It returns as soon as the Cache has the initial list of objects.
// It calls changed with the namespace of each object that is added, changed or deleted. An empty namespace watches all namespaces.
func Watch[T any](ctx context.Context, c *Client, resource schema.GroupVersionResource, namespace string, changed func(namespace string)) (*Cache[T], error) {
	return WatchTarget[T](ctx, c, Target{Resource: resource, Namespace: namespace}, changed)
}

// WatchTarget is Watch for only the object with the target's name, if the target has a name.
func WatchTarget[T any](ctx context.Context, c *Client, target Target, changed func(namespace string)) (*Cache[T], error) {
	api := c.api.Resource(target.Resource).Namespace(target.Namespace)
	named := func(o metav1.ListOptions) metav1.ListOptions {
		if target.Name != "" { // RBAC takes the resource name of a list or watch from this selector
			o.FieldSelector = "metadata.name=" + target.Name
		}
		return o
	}
	const noResync = 0
	informer := cache.NewSharedIndexInformer(&cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			return api.List(ctx, named(o))
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			return api.Watch(ctx, named(o))
		},
	}, &unstructured.Unstructured{}, noResync, cache.Indexers{cache.NamespaceIndex: cache.MetaNamespaceIndexFunc})
	// The informer stores each object as an entry, in place of the whole unstructured object.
	err := informer.SetTransform(func(object any) (any, error) {
		u, ok := object.(*unstructured.Unstructured)
		if !ok {
			return object, nil // transformed already
		}
		e := &entry[T]{ObjectMeta: metav1.ObjectMeta{Name: u.GetName(), Namespace: u.GetNamespace(), ResourceVersion: u.GetResourceVersion()}, value: new(T)}
		text, err := u.MarshalJSON()
		if err == nil {
			err = json.Unmarshal(text, e.value)
		}
		if err != nil { // only logged, because returning the error would stop the cache for all namespaces
			c.log.Error("cannot decode an object", "resource", target.Resource.Resource, "namespace", e.Namespace, "name", e.Name, "error", err)
		}
		return e, nil
	})
	if err != nil {
		return nil, err
	}
	notify := func(object any) {
		if name, err := cache.DeletionHandlingObjectToName(object); err == nil {
			changed(name.Namespace)
		}
	}
	handlers := cache.ResourceEventHandlerFuncs{AddFunc: notify, UpdateFunc: func(_, object any) { notify(object) }, DeleteFunc: notify}
	if _, err := informer.AddEventHandler(handlers); err != nil {
		return nil, err
	}
	go informer.RunWithContext(ctx)
	if !cache.WaitForCacheSync(ctx.Done(), informer.HasSynced) {
		return nil, ctx.Err()
	}
	return &Cache[T]{informer}, nil
}

// All returns the objects of all namespaces.
func (c *Cache[T]) All() []*T { return values[T](c.informer.GetStore().List()) }

// In returns the objects of a namespace.
func (c *Cache[T]) In(namespace string) []*T {
	objects, _ := c.informer.GetIndexer().ByIndex(cache.NamespaceIndex, namespace) // the index exists
	return values[T](objects)
}

func values[T any](objects []any) []*T {
	out := make([]*T, len(objects))
	for i, object := range objects {
		out[i] = object.(*entry[T]).value
	}
	return out
}
