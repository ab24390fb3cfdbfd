// Package e2etest tests the kubeinit binary on real clusters in the Kubernetes laboratory: make e2e-kube.
//
// Each test starts its own machines. Most of the time goes into building and changing clusters, so a new check should
// be a scenario of TestInstallAndReinstall, TestOperations or TestRecoveryWithThreeControlPlanes. The scenarios of a
// test share one cluster, and each scenario also runs alone:
//
//	make e2e-kube KUBE_RUN=TestOperations/CertificatesAreRenewed
//
// The tests of operations and recovery use fresh Debian 13 hosts and the tutorial's inventory. The other tests cover
// gateways and the other sources of programs, on Debian 12.
//
// The first word of a test's name selects its part; .ci/suites.yaml lists the parts:
//
//	make e2e-kube PART=recovery
//
// The failover of the API endpoint has a time budget. To enforce the budget, run this on an idle machine:
//
//	PLANETMESH_TIMING=1 make e2e-kube PART=reference
package e2etest
