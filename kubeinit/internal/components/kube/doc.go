// Package kube drives the Kubernetes components on hosts. Client runs kubectl and etcdctl on
// whichever control plane responds, and retries while the API is briefly unavailable. The
// package also has kubeadm's paths and the waits that cluster operations share.
//
// kubeinit does not connect to the API itself: kubectl runs on a host.Host, usually over SSH.
// The endpoint is the address in admin.conf, a proxy or load balancer that may forward to the API server of any control plane.
package kube
