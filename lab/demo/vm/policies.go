package main

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// engineImage is the laboratory's build of the NetworkPolicy engine.
const engineImage = "lab.planetmesh/netpol:1"

// nameEngineImage gives engineImage the name that kubeinit's DaemonSet will ask for. That name has the digest of upstream's
// image, which no registry of the laboratory can serve.
const nameEngineImage = `cat >/run/name-engine <<'END'
until image=$(kubectl -n kube-system get daemonset kube-network-policies -o 'jsonpath={..image}'); do sleep 5; done
ctr -n k8s.io images tag ` + engineImage + ` "${image%%:*}@${image##*@}"
END
systemd-run --setenv KUBECONFIG=$KUBECONFIG sh /run/name-engine`

// createDatabase starts the pod of createPolicy, and a client that the policy does not admit.
const createDatabase = `kubectl run db --image ` + kubelab.WebImage + ` --port 8080 --expose
kubectl run stranger --image ` + kubelab.WebImage

const createPolicy = `kubectl create -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec: {podSelector: {matchLabels: {run: db}}, ingress: [{from: [{podSelector: {matchLabels: {run: web}}}]}]}
END`

// enforcePolicies switches the enforcement on in the running cluster.
func (s suite) enforcePolicies(ctx context.Context) error {
	if err := s.vm.ImportPolicyEngine(ctx, s.World.Assets(), engineImage); err != nil {
		return err
	}
	if _, err := s.vm.Run(ctx, nameEngineImage); err != nil {
		return err
	}
	if err := s.Show(ctx, `sed -i 's/^cluster:/&\n  networkPolicy: true/' cluster.yaml`, apply); err != nil {
		return err
	}
	if err := s.expect(ctx, createDatabase, "pod/stranger created"); err != nil {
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

// refusePolicies switches the enforcement off again.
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
