package certs

import (
	"fmt"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
)

// Bootstrap returns the file with which a worker returns to the cluster after a long pause. endpoint is the API's NAME:PORT.
//
// A kubelet rotates its client certificate late, so a pause of five weeks can outlast that certificate. A kubelet that starts
// with an expired certificate requests a new one with its bootstrap kubeconfig, which kubeadm deletes after the join. This
// kubeconfig has the serving certificate instead of a token. That certificate names the same node, so the request is an
// ordinary renewal, which Kubernetes approves.
func Bootstrap(endpoint string) action.File {
	const text = `# written by kubeinit; changes are overwritten
apiVersion: v1
kind: Config
current-context: node
contexts: [{name: node, context: {cluster: cluster, user: node}}]
clusters: [{name: cluster, cluster: {server: "https://%s", certificate-authority: %s}}]
users: [{name: node, user: {client-certificate: %s, client-key: %s}}]
`
	return action.File{
		Path:    kube.Dir + "/bootstrap-kubelet.conf",
		Content: fmt.Appendf(nil, text, endpoint, caCertificate, kubeletCertificate, kubeletKey),
	}
}
