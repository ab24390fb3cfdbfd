// Package certs manages the certificates of a running cluster: renewal, additional names
// (SANs) of the API server, and client certificates for an administrator's kubeconfig.
package certs
