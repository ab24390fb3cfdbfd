package tenant

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Token is a tenant's credential. It ends at Expires, or when its ServiceAccount is deleted.
type Token struct {
	Secret  string    `json:"token"`
	Expires time.Time `json:"expirationTimestamp"`
}

// NewToken asks the API server for a token of the tenant's ServiceAccount. The server may choose a shorter lifetime than ttl.
func NewToken(ctx context.Context, api API, t Tenant, ttl time.Duration) (Token, error) {
	out, err := api.Run(ctx, func() host.Command {
		c := kube.Kubectl("create", "token", objectName, "-n", t.Namespace(), "--duration", ttl.Round(time.Second).String(), "-o", "json")
		c.Secret = true
		return c
	})
	if err != nil {
		return Token{}, err
	}
	var request struct{ Status Token }
	if json.Unmarshal([]byte(out.Stdout), &request) != nil || request.Status.Secret == "" {
		return Token{}, errors.New("kubectl create token printed no token")
	}
	return request.Status, nil
}

// Kubeconfig returns the tenant's kubeconfig file. server is a URL, and ca is the cluster's CA certificate in PEM.
func (t Tenant) Kubeconfig(cluster, server string, ca []byte, token Token) []byte {
	return fmt.Appendf(nil, `# written by kubeinit for the tenant %[1]s; a secret until %[6]s
apiVersion: v1
kind: Config
clusters:
- name: %[2]q
  cluster: {server: %[3]q, certificate-authority-data: %[4]s}
users:
- name: %[7]s
  user: {token: %[5]q}
contexts:
- name: %[1]s@%[2]s
  context: {cluster: %[2]q, user: %[7]s, namespace: %[7]s}
current-context: %[1]s@%[2]s
`, t.Name, cluster, server, base64.StdEncoding.EncodeToString(ca), token.Secret, token.Expires.UTC().Format(time.RFC3339), t.Namespace())
}
