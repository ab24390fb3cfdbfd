package lent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"regexp"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Invitation lets one server join once. Token and Ticket are secrets.
//
// The token is a Kubernetes bootstrap token that may only read and delete its own Secret. That Secret also holds the node's
// Credentials. The server reads the Secret (Redeemer.Fetch), and then deletes it (Redeemer.Spend), which ends the token.
// So the API server enforces expiry and revocation. Unlike a token of kubeadm, this token cannot request a certificate for
// another node.
type Invitation struct {
	Expires time.Time `json:"expires"`
	// CA is the cluster's CA certificate in PEM. The token is sent only to an API server whose certificate this CA has signed.
	CA    []byte `json:"ca"`
	Token string `json:"token"`
	// Ticket lets the server join the mesh. It is empty for a server in the LAN of a site.
	Ticket string `json:"ticket,omitempty"`
	Config Config `json:"config"`
}

// MaxInvitation is the size limit of an invitation, in bytes. It equals the limit of a ConfigMap.
const MaxInvitation = 1 << 20

var tokenForm = regexp.MustCompile(`^[a-z0-9]{6}\.[a-z0-9]{16}$`)

// DecodeInvitation reads what Encode wrote. Its errors quote no secret.
func DecodeInvitation(text []byte) (*Invitation, error) {
	if len(text) > MaxInvitation {
		return nil, fmt.Errorf("larger than %d bytes", MaxInvitation)
	}
	i, err := decode(text, func(i *Invitation) *Config { return &i.Config })
	if err != nil {
		return nil, err
	}
	needsTicket := i.Config.Node().InMesh()
	hasTicket := i.Ticket != ""
	if !tokenForm.MatchString(i.Token) || hasTicket != needsTicket {
		return nil, errors.New("its token or its ticket is damaged")
	}
	if _, err := kubeadm.Authority(i.CA); err != nil {
		return nil, err
	}
	return i, nil
}

// Encode returns the content of an invitation file.
func (i *Invitation) Encode() []byte { return append(encode(i), '\n') }

// ID is the public part of the token.
func (i *Invitation) ID() string { return i.Token[:6] }

// ErrRefused is in the error of an invitation that can never be used again.
var ErrRefused = errors.New("the invitation is no longer valid")

// Refused returns an error that matches ErrRefused.
func Refused(why string) error {
	return cli.Hint(fmt.Errorf("%w: %s", ErrRefused, why), "ask the cluster's operator for a new one")
}

// CheckExpiry refuses an invitation that has expired at now.
func (i *Invitation) CheckExpiry(now time.Time) error {
	if now.Before(i.Expires) {
		return nil
	}
	return Refused("it expired on " + i.Expires.Local().Format(cli.TimeLayout))
}

// Credentials are the key pairs of a kubelet: see certs.NodePairs.
type Credentials struct {
	Client  kubeadm.KeyPair `json:"client"`
	Serving kubeadm.KeyPair `json:"serving"`
}

// credentialsKey is the key of the Credentials in the token's Secret. The API server ignores keys that it
// does not know (plugin/pkg/auth/authenticator/token/bootstrap of Kubernetes).
const credentialsKey = "kubeinit-credentials"

func secretName(tokenID string) string { return "bootstrap-token-" + tokenID }

// Redeemer talks to the API servers with the token of an invitation.
type Redeemer struct {
	invitation *Invitation
	servers    []netip.AddrPort
	client     *http.Client
}

// Servers returns the addresses of the cluster's API servers.
func (c *Config) Servers() (all []netip.AddrPort) {
	for _, h := range c.Inventory.With(inventory.ControlPlane) {
		all = append(all, netip.AddrPortFrom(h.NodeIP, kubeadm.APIPort))
	}
	return all
}

// requestTimeout limits one request to one API server.
const requestTimeout = 10 * time.Second

// NewRedeemer returns a client that trusts only the invitation's CA, and follows no redirect. The client connects to the
// addresses in servers, and expects a certificate for the name of the cluster's API endpoint.
func NewRedeemer(i *Invitation, servers []netip.AddrPort) *Redeemer {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(i.CA)
	return &Redeemer{invitation: i, servers: servers, client: &http.Client{
		Timeout:       requestTimeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{
			RootCAs: roots, ServerName: i.Config.Decisions.Endpoint.Name, MinVersion: tls.VersionTLS12,
		}},
	}}
}

// Fetch reads the credentials, and leaves the invitation valid. The error may match ErrRefused.
func (r *Redeemer) Fetch(ctx context.Context) (c Credentials, err error) {
	body, err := r.request(ctx, http.MethodGet)
	if err != nil {
		return c, err
	}
	var secret struct{ Data map[string][]byte }
	if json.Unmarshal(body, &secret) != nil || json.Unmarshal(secret.Data[credentialsKey], &c) != nil {
		return c, errors.New("the cluster has no credentials for this invitation")
	}
	return c, nil
}

// Spend deletes the token, which invalidates the invitation. If several servers use the same invitation, Spend succeeds on only one.
func (r *Redeemer) Spend(ctx context.Context) error {
	_, err := r.request(ctx, http.MethodDelete)
	return err
}

// request sends a request for the token's Secret to one API server after another, until a server accepts or refuses the token.
func (r *Redeemer) request(ctx context.Context, method string) ([]byte, error) {
	var errs []error
	for _, server := range r.servers {
		body, err := r.requestTo(ctx, method, server)
		if err == nil || errors.Is(err, ErrRefused) {
			return body, err
		}
		errs = append(errs, err)
	}
	return nil, cli.Hint(fmt.Errorf("no API server of the cluster accepts a connection: %w", errors.Join(errs...)),
		fmt.Sprintf("this server needs a route to the control planes, and TCP port %d open on them", kubeadm.APIPort))
}

// requestTo sends a request for the token's Secret to one API server, and returns the body of the answer.
func (r *Redeemer) requestTo(ctx context.Context, method string, server netip.AddrPort) ([]byte, error) {
	url := "https://" + server.String() + "/api/v1/namespaces/kube-system/secrets/" + secretName(r.invitation.ID())
	req, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+r.invitation.Token)
	resp, err := r.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
		return io.ReadAll(io.LimitReader(resp.Body, MaxInvitation))
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound:
		// The API server caches a token for 10 s, so a deleted token may still authenticate, and then gets 403 or 404.
		return nil, Refused("it was used or revoked, or has expired")
	}
	return nil, fmt.Errorf("%s: %s", server, resp.Status)
}
