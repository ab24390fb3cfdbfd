package planetapi

import (
	_ "embed"
	"encoding/json"
	"strings"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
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

// CRD returns YAML documents, one of which is the CustomResourceDefinition of Planet.
func CRD() string { return string(crd) }

// ControlPlaneLabel is on the nodes of a control plane. A managed cluster has no such nodes.
const ControlPlaneLabel = "node-role.kubernetes.io/control-plane"

// Manifest returns the objects that install the resource, its controller and its agents, as YAML documents.
// The entry point of the image is planet-agent. The controller needs a node with ControlPlaneLabel.
func Manifest(image string) []byte { return render(image, ControlPlaneLabel, "Exists") }

// ManifestForAnyNode is Manifest with a controller that may run on any node that is not lent.
func ManifestForAnyNode(image string) []byte { return render(image, kubeobj.LentLabel, "DoesNotExist") }

// render joins the embedded files, and fills in their placeholders. label and operator form the node selector
// requirement that says where the controller may run.
func render(image, label, operator string) []byte {
	quoted, _ := json.Marshal(image) // a JSON string is a YAML string
	values := strings.NewReplacer("IMAGE", string(quoted), "CONTROLLER_NODES", "{key: "+label+", operator: "+operator+"}")
	return []byte(values.Replace(string(crd) + "---\n" + string(nodeRTT) + "---\n" + string(manifest)))
}
