package planetapi

import (
	"bytes"
	_ "embed"
	"encoding/json"
	"slices"
)

// Names of objects in the manifest.
const (
	Namespace  = "planet-system"
	Agent      = "planet-agent"      // DaemonSet, and the label app.kubernetes.io/name of its pods
	Controller = "planet-controller" // Deployment, Service and ValidatingWebhookConfiguration
	Info       = "planet-info"       // ConfigMap with the keys "image" and "protocol"
	EditRole   = "planet-edit"       // ClusterRole, aggregated to edit and admin
)

var (
	//go:embed crd.yaml
	crd []byte
	//go:embed nodertt.yaml
	nodeRTT []byte
	//go:embed manifest.yaml
	manifest []byte
)

// Manifest returns the objects that install the resource, its controller and its agents, as YAML documents.
// The entry point of the image is planet-agent.
func Manifest(image string) []byte {
	quoted, _ := json.Marshal(image) // a JSON string is a YAML string
	return bytes.ReplaceAll(slices.Concat(crd, []byte("---\n"), nodeRTT, []byte("---\n"), manifest), []byte("IMAGE"), quoted)
}
