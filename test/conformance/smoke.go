package main

import "fmt"

// ofEveryArea is a part of the names of specs that together touch all that the suite does, in some
// minutes. Most need pods; of specs that try one thing in many ways there is one.
func ofEveryArea() []string {
	return []string{
		"[sig-api-machinery] Aggregator Should be able to support the 1.17 Sample API Server",
		"should mutate pod and apply defaults after mutation",
		"should validate against a Deployment",
		"Simple CustomResourceDefinition creating/deleting custom resource definition objects works",
		"should delete RS created by deployment when not orphaning",
		"should create a ResourceQuota and capture the life of a pod",
		"should be able to restart watching from the last resource version",
		"should ensure that all pods are removed when a namespace is deleted",
		"RollingUpdateDeployment should delete old pods and create new ones",
		"should list, patch and delete a collection of StatefulSets",
		"should run and stop simple daemon",
		"should run a job to completion when tasks sometimes fail and are locally restarted",
		"should block an eviction until the PDB is updated to allow it",
		"should create a serviceAccountToken and ensure a successful TokenReview",
		"should support CSR API operations",
		"should mount an API token into pods",
		"should check if kubectl diff finds a difference for Deployments",
		"should create a pod from an image when restart is Never",
		"should be able to retrieve and filter logs",
		"Events API should ensure that an event can be fetched, patched, deleted, and listed",
		"should provide DNS for the cluster [Conformance]",
		"should provide DNS for services",
		"should provide DNS for pods for Subdomain",
		"should function for intra-pod communication: http",
		"should function for node-pod communication: udp",
		"validates that there is no conflict between pods with same hostPort but different hostIP and protocol",
		"should have session affinity work for NodePort service",
		"should be able to change the type from ClusterIP to ExternalName",
		"A set of valid responses are returned for both pod and service Proxy [",
		"NetworkPolicy between server and client should support a 'default-deny-ingress' policy",
		"should support remote command execution over websockets",
		"should be restarted with a /healthz http liveness probe",
		"should execute prestop http hook properly",
		"should invoke init containers on a RestartAlways pod",
		"will start an ephemeral container in an existing pod",
		"should be consumable as environment variable names variable names with various prefixes",
		"should run the container with uid 65534",
		"should support sysctls",
		"should test kubelet managed /etc/hosts file",
		"validates that NodeSelector is respected if matching",
		"should create a LimitRange with defaults and ensure pod has those defaults applied",
		"should project all components that make up the projection API",
		"should support (non-root,0777,tmpfs)",
		"should support subpaths with configmap pod with mountPath of existing file",
		"Downward API volume should update labels on modification",
		"PersistentVolumes CSI Conformance should apply changes to a pv/pvc status",
	}
}

// touchesAll fails where one of them has not been run: another version may call it otherwise.
func touchesAll(ran outcomes) error {
	for _, name := range ofEveryArea() {
		if !ran.has(name) {
			return fmt.Errorf("no spec was run whose name has %q: look in smoke.go", name)
		}
	}
	return nil
}
