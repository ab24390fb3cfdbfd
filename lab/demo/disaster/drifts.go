package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// drift is a change that an administrator makes. Its scripts run on host.
type drift struct {
	name, host string
	change     string
	reboot     bool   // the host, after the change
	role       string // in which the foreign host is added to the inventory
	refusal    string // in the error of apply; empty if apply has to succeed
	after      string // checks what apply did, and reverts what it rightly left alone
}

// deleted is an add-on that is deleted and has to stay so, until the administrator brings it back.
func deleted(object string) drift {
	const kubectl, saved = "kubectl -n kube-system ", "/root/saved.json"
	return drift{
		name: object + " is deleted", host: oldPlane,
		change: kubectl + "get -o json " + object + " >" + saved + "; " + kubectl + "delete " + object,
		after:  `[ -z "$(` + kubectl + "get --ignore-not-found " + object + `)" ]; ` + kubectl + "create -f " + saved,
	}
}

// lost is a file of the control plane without which apply has to stop.
func lost(name, fix string) drift {
	file := "/etc/kubernetes/" + name
	return drift{name: file + " is moved away", host: oldPlane, change: "mv " + file + " /root", refusal: file + " is missing", after: fix}
}

const (
	roleLabel = "node-role.kubernetes.io/control-plane"
	hasRole   = "kubectl get nodes -l " + roleLabel + " -o name | grep " + oldPlane
)

var drifts = []drift{
	deleted("daemonset/kube-proxy"),
	deleted("deployment/coredns"),
	deleted("service/kube-dns"),
	{name: "a worker's Node is deleted", host: oldPlane, change: "kubectl delete node node02", after: "kubectl get node node02 -o jsonpath={.spec.podCIDR} | grep /24"},
	{
		name: "the control plane's Node is deleted", host: oldPlane, change: "kubectl delete node " + oldPlane,
		after: hasRole + "; kubectl get node " + oldPlane + " -o jsonpath={.spec.taints} | grep " + roleLabel,
	},
	{name: "the role label is removed", host: oldPlane, change: "kubectl label node " + oldPlane + " " + roleLabel + "-", after: hasRole},
	{
		name: "kubeinit's ConfigMap is deleted", host: oldPlane,
		change: "kubectl -n kube-system delete configmap kubeinit-decisions", after: "kubectl -n kube-system get configmap kubeinit-decisions",
	},
	{name: "a worker's CNI configuration is deleted", host: "node02", change: "rm /etc/cni/net.d/*.conflist", after: "ls /etc/cni/net.d/*.conflist"},
	{
		name: "/etc/hosts is rewritten and the worker reboots", host: "node02", reboot: true,
		change: `printf '127.0.0.1 localhost\n192.168.20.102 node02\n' >/etc/hosts`, after: "getent hosts api.planet",
	},
	{name: "kubeadm reset is run by hand on a worker", host: "node02", change: "kubeadm reset --force", after: "test -e /etc/kubernetes/kubelet.conf"},
	lost("kubelet.conf", "mv /root/kubelet.conf /etc/kubernetes"),
	lost("admin.conf", "kubeadm init phase kubeconfig admin --kubernetes-version $(kubeadm version -o short) --control-plane-endpoint api.planet:7443"), // as apply prints it
	{name: "a host of another cluster is added as a worker", host: foreign, role: "worker", refusal: foreign + " belongs to another cluster", after: "kubectl get secret theirs"},
	{name: "a host of another cluster is added as a control plane", host: foreign, role: "control-plane", refusal: foreign + " belongs to another cluster", after: "kubectl get secret theirs"},
}

// drift makes the changes one after another.
func (d *demo) drift(ctx context.Context) error {
	built := false
	for _, x := range drifts {
		if !d.only.MatchString(x.name) {
			continue
		}
		if x.role != "" && !built {
			if err := d.buildForeign(ctx); err != nil {
				return err
			}
			built = true
		}
		d.drifts++
		fmt.Fprintf(d.out, "\n=== drift %d: %s\n", d.drifts, x.name)
		if err := d.survive(ctx, x); err != nil {
			fmt.Fprintln(d.out, "NOT SURVIVED:", err)
			continue
		}
		d.survived++
		fmt.Fprintln(d.out, "survived: same CA, Secret readable, 3 nodes Ready, file in the volume")
	}
	if !built {
		return ctx.Err()
	}
	_, err := d.operate(ctx, d.kubeinit, "reset", "-f", "other.yaml", "--yes")
	return err
}

func (d *demo) buildForeign(ctx context.Context) error {
	fmt.Fprintf(d.out, "\n=== %s becomes another cluster, with the same name\n", foreign)
	if err := d.writeInventory("other.yaml", foreignInventory); err != nil {
		return err
	}
	if _, err := d.operate(ctx, d.builder, "apply", "-f", "other.yaml", "--yes"); err != nil {
		return err
	}
	_, err := d.sh(ctx, foreign, "kubectl create secret generic theirs")
	return err
}

// survive makes a change, applies the inventory and checks the cluster.
func (d *demo) survive(ctx context.Context, x drift) error {
	if _, err := d.sh(ctx, x.host, x.change); err != nil {
		return err
	}
	if h := d.world.Host(x.host); x.reboot {
		if err := errors.Join(h.PowerOff(ctx), h.PowerOn(ctx)); err != nil {
			return err
		}
	}
	err := d.writeInventory("cluster.yaml", d.inventory(x.role))
	if err != nil {
		return err
	}
	if x.refusal != "" {
		err = d.refused(ctx, x.refusal)
	} else {
		_, err = d.operate(ctx, d.kubeinit, "apply", "-f", "cluster.yaml", "--yes")
	}
	_, afterErr := d.sh(ctx, x.host, x.after)
	return errors.Join(err, afterErr, d.writeInventory("cluster.yaml", d.inventory("")), d.intact(ctx))
}

// refused runs an apply that has to fail, and say why.
func (d *demo) refused(ctx context.Context, reason string) error {
	if printed, err := d.operate(ctx, d.kubeinit, "apply", "-f", "cluster.yaml", "--yes"); err == nil || !strings.Contains(printed, reason) {
		return fmt.Errorf("apply did not stop with %q", reason)
	}
	return nil
}
