// Package certs manages the certificates of a running cluster: renewal, additional names
// (SANs) of the API server, and client certificates for an administrator's kubeconfig.
//
// Beside the CAs, a cluster has three kinds of certificates:
//
//   - kubeadm issues and renews the certificates of a control plane. The components must then restart.
//   - A kubelet rotates its client certificate by itself. After an expiry, a worker gets a new one with [Bootstrap].
//   - kubeinit signs the serving certificate of each kubelet with the cluster's CA.
package certs
