// Package kube drives the Kubernetes components on hosts. Client runs kubectl and etcdctl on
// whichever control plane responds, and retries while the API is briefly unavailable. The
// package also has kubeadm's paths and the waits that cluster operations share.
package kube
