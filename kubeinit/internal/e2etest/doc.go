// Package e2etest tests the kubeinit binary on real clusters in the Kubernetes laboratory: make e2e-kube.
package e2etest
