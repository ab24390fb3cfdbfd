package lent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
)

// Record is what the cluster stores about a lent node, from its invitation until it leaves or is revoked.
//
// A record consists of these API objects, which are called kubeinit-lent-NAME, except the Secret:
//
//   - A ConfigMap has the node's Config.
//   - A Secret has the invitation's bootstrap token and the kubelet's credentials, until the node redeems the invitation.
//   - A Role and its binding let the token read and delete that Secret.
//   - A ClusterRole and its binding add three rights to the rights of every kubelet: to read its Config, to delete its Node,
//     and to delete the ClusterRole.
//
// The ClusterRole owns the other objects, so that the node removes them all with one request.
type Record struct {
	Config   Config
	Expires  time.Time // of the invitation
	State    State
	tokenID  string
	ownerUID string // UID of the ClusterRole
}

// State says how far a lent node has come.
type State string

// The states.
const (
	Open    State = "open"    // the invitation can be used
	Used    State = "used"    // it was redeemed, but there is no Node
	Expired State = "expired" // it has expired, and there is no Node
	Joined  State = "joined"
)

const (
	rbac      = "rbac.authorization.k8s.io"
	configKey = "config.json"
)

func objectName(node string) string  { return "kubeinit-lent-" + node }
func policyName(node string) string  { return "kubeinit-revoked-" + node }
func kubeletUser(node string) string { return "system:node:" + node }

// object is a Kubernetes object in JSON.
type object = map[string]any

// storedObject has the fields that this package reads from a ConfigMap, a Secret or a ClusterRole.
type storedObject struct {
	Metadata kubeobj.Metadata
	Data     map[string]string
}

// List returns the records, sorted by name, with their state at now. The state is not stored: List derives it from the
// expiry, and from whether the Node and the token's Secret exist.
func List(ctx context.Context, api *kube.Client, now time.Time) ([]Record, error) {
	configs, err := kube.List[storedObject](ctx, api, "configmaps", "-n", "kube-system", "-l", Label)
	if err != nil || len(configs) == 0 {
		return nil, err
	}
	out, err := api.Kubectl(ctx, "get", "nodes,secrets", "-n", "kube-system", "-o", "name")
	if err != nil {
		return nil, err
	}
	existing := strings.Fields(out) // "node/NAME" and "secret/NAME"
	var all []Record
	for _, m := range configs {
		c, err := decodeConfig(m.Data[configKey])
		expires, timeErr := time.Parse(time.RFC3339, m.Data["expires"])
		if err := errors.Join(err, timeErr); err != nil {
			return nil, fmt.Errorf("ConfigMap kube-system/%s: %w", m.Metadata.Name, err)
		}
		r := Record{Config: *c, Expires: expires, State: Used, tokenID: m.Data["token-id"]}
		for _, o := range m.Metadata.OwnerReferences {
			r.ownerUID = o.UID
		}
		switch {
		case slices.Contains(existing, "node/"+c.Name):
			r.State = Joined
		case !now.Before(expires):
			r.State = Expired
		case slices.Contains(existing, "secret/"+secretName(r.tokenID)):
			r.State = Open
		}
		all = append(all, r)
	}
	return all, nil
}

// owned returns an object that the record's ClusterRole owns, so that both are deleted together. The object is in
// kube-system, unless it is a ClusterRoleBinding.
func (r *Record) owned(version, kind, name string, fields object) object {
	metadata := object{
		"name": name, "labels": object{Label: "true"},
		"ownerReferences": []object{{"apiVersion": rbac + "/v1", "kind": "ClusterRole", "name": objectName(r.Config.Name), "uid": r.ownerUID}},
	}
	if kind != "ClusterRoleBinding" {
		metadata["namespace"] = "kube-system"
	}
	o := object{"apiVersion": version, "kind": kind, "metadata": metadata}
	maps.Copy(o, fields)
	return o
}

func (r *Record) configMap() object {
	return r.owned("v1", "ConfigMap", objectName(r.Config.Name), object{"data": object{
		configKey: string(encode(r.Config)), "expires": r.Expires.UTC().Format(time.RFC3339), "token-id": r.tokenID,
	}})
}

// ConfigMap returns the object from which the node's owner upgrades, in JSON.
func (r *Record) ConfigMap() []byte { return kube.JSON(r.configMap()) }

// rule returns an RBAC rule that allows verbs on a single named object.
func rule(group, resource, name string, verbs ...string) object {
	return object{"apiGroups": []string{group}, "resources": []string{resource}, "resourceNames": []string{name}, "verbs": verbs}
}

// binding returns the fields that bind a user to a role. kind is "Role" or "ClusterRole".
func binding(kind, role, user string) object {
	return object{
		"roleRef":  object{"apiGroup": rbac, "kind": kind, "name": role},
		"subjects": []object{{"apiGroup": rbac, "kind": "User", "name": user}},
	}
}

func list(items ...object) []byte {
	return kube.JSON(object{"apiVersion": "v1", "kind": "List", "items": items})
}

// Create stores the record of a new invitation, and lifts an earlier revocation of its name.
func Create(ctx context.Context, api *kube.Client, c Config, token kubeadm.Token, expires time.Time, credentials Credentials) error {
	name := objectName(c.Name)
	// The ClusterRole comes first, because the other objects name its UID as their owner.
	if err := api.Apply(ctx, kube.JSON(object{
		"apiVersion": rbac + "/v1", "kind": "ClusterRole", "metadata": object{"name": name, "labels": object{Label: "true"}},
		"rules": []object{rule("", "configmaps", name, "get"), rule("", "nodes", c.Name, "delete"), rule(rbac, "clusterroles", name, "delete")},
	})); err != nil {
		return err
	}
	role, err := kube.Get[storedObject](ctx, api, "clusterrole", name)
	if role == nil {
		return errors.Join(fmt.Errorf("cannot read the ClusterRole %s", name), err)
	}
	r := &Record{Config: c, Expires: expires, tokenID: token.ID(), ownerUID: role.Metadata.UID}
	_, secret, _ := strings.Cut(token.Secret(), ".")
	if err := api.Apply(ctx, list(
		r.configMap(),
		r.owned(rbac+"/v1", "ClusterRoleBinding", name, binding("ClusterRole", name, kubeletUser(c.Name))),
		r.owned(rbac+"/v1", "Role", name, object{"rules": []object{rule("", "secrets", secretName(token.ID()), "get", "delete")}}),
		r.owned(rbac+"/v1", "RoleBinding", name, binding("Role", name, "system:bootstrap:"+token.ID())),
		r.owned("v1", "Secret", secretName(token.ID()), object{"type": "bootstrap.kubernetes.io/token", "stringData": object{
			"token-id": token.ID(), "token-secret": secret, "expiration": expires.UTC().Format(time.RFC3339),
			"usage-bootstrap-authentication": "true", "description": "invitation for " + c.Name,
			credentialsKey: string(encode(credentials)),
		}}),
	)); err != nil {
		return err
	}
	// Delete the admission policy with which Block has locked out an earlier node of this name.
	_, err = api.Kubectl(ctx, "delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", policyName(c.Name), "--ignore-not-found")
	return err
}

// Block invalidates the invitation and deletes the Node. Kubernetes cannot revoke a certificate, so Block also creates an
// admission policy, which keeps the kubelet from registering again and from renewing its certificate.
func (r *Record) Block(ctx context.Context, api *kube.Client) error {
	const version = "admissionregistration.k8s.io/v1"
	node := r.Config.Name
	metadata := object{"name": policyName(node), "labels": object{Label: "true"}}
	if _, err := api.Kubectl(ctx, "delete", "secret", secretName(r.tokenID), "-n", "kube-system", "--ignore-not-found"); err != nil {
		return err
	}
	if err := api.Apply(ctx, list(
		object{"apiVersion": version, "kind": "ValidatingAdmissionPolicy", "metadata": metadata, "spec": object{
			"matchConstraints": object{"resourceRules": []object{{
				"apiGroups": []string{"", "certificates.k8s.io"}, "apiVersions": []string{"*"}, "operations": []string{"CREATE"},
				"resources": []string{"nodes", "certificatesigningrequests"},
			}}},
			"validations": []object{{
				"expression": fmt.Sprintf("request.userInfo.username != %q", kubeletUser(node)), "message": "the lent node " + node + " was revoked",
			}},
		}},
		object{"apiVersion": version, "kind": "ValidatingAdmissionPolicyBinding", "metadata": metadata, "spec": object{
			"policyName": policyName(node), "validationActions": []string{"Deny"},
		}},
	)); err != nil {
		return err
	}
	return deleteNode(ctx, api, node)
}

// Delete removes the record of a node. It names the objects, because the garbage collector would delete them only later.
func Delete(ctx context.Context, api *kube.Client, node string) error {
	_, err := api.Kubectl(ctx, "delete", "rolebinding,role,clusterrolebinding,clusterrole,configmap", objectName(node), "-n", "kube-system", "--ignore-not-found")
	return err
}

// ReadConfig returns a node's current Config from the cluster. The credentials of the node's kubelet are enough for this.
func ReadConfig(ctx context.Context, api *kube.Client, node string) (*Config, error) {
	m, err := kube.Get[storedObject](ctx, api, "configmap", objectName(node), "-n", "kube-system")
	if m == nil {
		return nil, errors.Join(fmt.Errorf("cannot read the configuration of %s from the cluster", node), err)
	}
	c, err := decodeConfig(m.Data[configKey])
	if err == nil && c.Name != node {
		err = fmt.Errorf("it is for %s", c.Name)
	}
	if err != nil {
		return nil, fmt.Errorf("ConfigMap kube-system/%s: %w", objectName(node), err)
	}
	return c, nil
}
