package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/registry"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// A user's images reach the nodes without an outside registry. Upload starts a pod that stores them, and streams each image
// into that pod through kubectl exec. The planet-agent on each node, which is part of the test bed, offers the pod's images
// to the node's container runtime (package registry).

// Label is on the pod that holds the images of an experiment. Its value is the experiment's ID.
const Label = planetapi.Group + "/images"

// podFormat is the format of the pod that serves the images. Its arguments are the pod's name, the experiment's ID,
// the planet-agent image and the size of the volume. The pod passes Pod Security "restricted".
const podFormat = `apiVersion: v1
kind: Pod
metadata: {name: %q, labels: {` + Label + `: %q}}
spec:
  automountServiceAccountToken: false
  containers:
    - name: images
      image: %q
      imagePullPolicy: IfNotPresent
      args: [serve-images]
      resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 200m, memory: 64Mi}}
      securityContext:
        {runAsUser: 65532, runAsNonRoot: true, allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}
      volumeMounts: [{name: images, mountPath: ` + registry.Dir + `}]
  volumes: [{name: images, emptyDir: {sizeLimit: "%d"}}]
`

// Upload starts a pod in the client's namespace, copies the images into it, and returns their references by name.
// The pod stays until Remove, also after an error.
func (s *Set) Upload(ctx context.Context, client *kubectl.Client, id, agentImage string, progress io.Writer) (map[string]string, error) {
	pod := "planet-images-" + id
	volumeSize := int64(1 << 20)
	for _, i := range s.Images {
		volumeSize += 2 * i.Size() // a blob that two images share is there twice for a moment
	}
	if err := client.Create(ctx, fmt.Appendf(nil, podFormat, pod, id, agentImage, volumeSize)); err != nil {
		return nil, fmt.Errorf("create the pod for spec.images: %w", err)
	}
	address, err := awaitPod(ctx, client, id)
	if err != nil {
		return nil, fmt.Errorf("pod %s: %w", pod, err)
	}
	references := map[string]string{}
	for _, i := range s.Images {
		fmt.Fprintf(progress, "uploading the image %s (%.1f MB, %s)\n", i.Name, float64(i.Size())/1e6, i.Digest())
		if err := i.send(ctx, client, pod); err != nil {
			return nil, fmt.Errorf("upload the image %s: %w", i.Name, err)
		}
		references[i.Name] = registry.Reference(address, i.Name, i.Digest())
	}
	return references, nil
}

// Remove deletes the pod of Upload, and returns its name if it existed.
func Remove(ctx context.Context, client *kubectl.Client, id string) ([]string, error) {
	return client.Delete(ctx, []string{"pods"}, Label, id)
}

// awaitPod waits until the pod of Upload is ready, and returns its address.
func awaitPod(ctx context.Context, client *kubectl.Client, id string) (netip.Addr, error) {
	for deadline := time.Now().Add(5 * time.Minute); time.Now().Before(deadline); {
		pods, err := client.Pods(ctx, Label+"="+id)
		switch {
		case err != nil:
			return netip.Addr{}, err
		case len(pods) == 0:
			return netip.Addr{}, errors.New("it was deleted")
		case pods[0].Ready() && pods[0].Status.PodIP.IsValid():
			return pods[0].Status.PodIP, nil
		case pods[0].Container("images").RestartCount > 0:
			return netip.Addr{}, cli.Hint(errors.New("planet-agent serve-images has exited"), "kubectl get events")
		}
		if err := sleep.For(ctx, 500*time.Millisecond); err != nil {
			return netip.Addr{}, err
		}
	}
	return netip.Addr{}, cli.Hint(errors.New("it does not run after five minutes"), "kubectl get events")
}

// send streams the image to the command receive-image in the pod. That command replies with the number of blobs.
func (i *Image) send(ctx context.Context, client *kubectl.Client, pod string) error {
	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(i.Write(w, "")) }() // ends when r is closed
	return client.ExecWithInput(ctx, pod, "images", r, func(reply io.Reader) error {
		text, err := io.ReadAll(io.LimitReader(reply, 100))
		if got := strings.TrimSpace(string(text)); err == nil && got != fmt.Sprint(len(i.blobs)) {
			err = fmt.Errorf("the pod has confirmed %q blobs; want %d", got, len(i.blobs))
		}
		return err
	}, sidecar.Program, "receive-image")
}
