// Package certs manages the certificates of a running cluster: renewal, additional names
// (SANs) of the API server, and client certificates for an administrator's kubeconfig.
//
// Beside the CAs, a cluster has three kinds of certificates:
//
//   - kubeadm issues and renews the certificates of a control plane. The components must then restart.
//   - A kubelet rotates its client certificate by itself. kubeinit steps in only if that rotation has failed.
//   - kubeinit signs the serving certificate of each kubelet with the cluster's CA.
//
// A plane is a control-plane host, and the workstation is the machine on which the operator runs kubeinit. An action is a
// phase.Action: Observe reports what differs on a host, Apply changes the host, Verify checks the result, and Undo rolls back.
package certs
