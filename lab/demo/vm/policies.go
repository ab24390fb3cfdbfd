package main

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// engineImage is the name that kubeinit asks for under imageRepository: registry.k8s.io. Without that key, the name has the
// digest of upstream's image, which no registry of the laboratory can serve.
const engineImage = "registry.k8s.io/kube-network-policies:v1.1.1"

// createDatabase starts the pod of createPolicy, and a client that the policy does not admit.
const createDatabase = `kubectl run db --image ` + kubelab.WebImage + ` --port 8080 --expose
kubectl run stranger --image ` + kubelab.WebImage

const createPolicy = `kubectl create -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec: {podSelector: {matchLabels: {run: db}}, ingress: [{from: [{podSelector: {matchLabels: {run: web}}}]}]}
END`

func (s suite) protectDatabase(ctx context.Context) error {
	return errors.Join(s.expect(ctx, createDatabase, "pod/stranger created"), s.expect(ctx, createPolicy, "/db created"))
}

// enforcePolicies switches the enforcement on in the running cluster.
func (s suite) enforcePolicies(ctx context.Context) error {
	if err := s.Show(ctx, `sed -i 's/^cluster:/&\n  networkPolicy: true/' cluster.yaml`, apply); err != nil {
		return err
	}
	return s.expect(ctx, createPolicy, "/db created")
}

// request waits until a request of a pod to a Service has the result want: the beginning of the answer, or "Timeout".
func (s suite) request(ctx context.Context, pod, service, want string) error {
	address := "$(kubectl get service " + service + " -o 'jsonpath={.spec.clusterIP}')" // DNS would hide which connection fails
	command := "kubectl exec " + pod + " -- /web -get http://" + address + ":8080 2>&1 || true"
	return await(ctx, func() error { return s.expect(ctx, command, want) })
}

// checkPolicies shows that the stranger has a network, and then that it does not reach the database.
func (s suite) checkPolicies(ctx context.Context) error {
	return errors.Join(
		s.request(ctx, "web", "db", "^pod=db "),
		s.request(ctx, "stranger", "web", "^pod=web "),
		s.request(ctx, "stranger", "db", "Timeout"),
	)
}

// failClosed takes the engine off the node, and brings it back.
func (s suite) failClosed(ctx context.Context) error {
	const patch = "kubectl -n kube-system patch daemonset kube-network-policies -p "
	err := errors.Join(
		s.expect(ctx, patch+`'{"spec": {"template": {"spec": {"nodeSelector": {"no": "node"}}}}}'`, "patched"),
		s.request(ctx, "web", "db", "Timeout"),
		s.request(ctx, "stranger", "db", "Timeout"),
		s.expect(ctx, patch+`'{"spec": {"template": {"spec": {"nodeSelector": null}}}}'`, "patched"),
	)
	return errors.Join(err, s.checkPolicies(ctx))
}

// refusePolicies switches the enforcement off.
func (s suite) refusePolicies(ctx context.Context) error {
	if err := s.expect(ctx, "kubectl delete networkpolicy db", "deleted"); err != nil {
		return err
	}
	if err := s.Show(ctx, "sed -i /networkPolicy/d cluster.yaml", apply); err != nil {
		return err
	}
	return errors.Join(
		s.request(ctx, "stranger", "db", "^pod=db "),
		s.expect(ctx, "exec 2>&1; set +e\n"+createPolicy+"\ntrue", "networkPolicy: true"),
	)
}
