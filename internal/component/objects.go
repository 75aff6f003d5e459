package component

import (
	"fmt"

	"kuorum/internal/cluster"
	users "kuorum/internal/pki" // here pki is a directory
)

// Object is one API object that the system itself needs, with the path it lives at:
// server-side apply needs no discovery then. Applying it again changes nothing, so every
// server may do it at any time.
type Object struct {
	Path string
	Body string // JSON
}

const (
	clusterRoles = "/apis/rbac.authorization.k8s.io/v1/clusterroles/"
	roleBindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/"
	flowSchemas  = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas/"
	admissions   = "/apis/admissionregistration.k8s.io/v1/"
)

// SystemObjects are the permissions of the system's own parts that upstream's defaults do
// not cover.
func SystemObjects() []Object {
	return []Object{
		binding("kuorum:apiserver-kubelet", "system:kubelet-api-admin", "User", "kube-apiserver-kubelet-client"),
		{clusterRoles + "kuorum:coredns", `{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"ClusterRole","metadata":{"name":"kuorum:coredns"},"rules":[
			{"apiGroups":[""],"resources":["endpoints","services","pods","namespaces"],"verbs":["list","watch"]},
			{"apiGroups":["discovery.k8s.io"],"resources":["endpointslices"],"verbs":["list","watch"]}]}`},
		binding("kuorum:coredns", "kuorum:coredns", "User", users.UserCoreDNS),
		{clusterRoles + "kuorum:flannel", `{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"ClusterRole","metadata":{"name":"kuorum:flannel"},"rules":[
			{"apiGroups":[""],"resources":["nodes"],"verbs":["get","list","watch"]}]}`},
		binding("kuorum:flannel", "kuorum:flannel", "User", users.UserFlannel),
		// flanneld itself looks at all nodes as the kubelet, whom NodeRestriction lets write to the Node of its own machine only.
		binding("kuorum:nodes", "kuorum:flannel", "Group", "system:nodes"),
		// The agent keeps NetworkPolicies and DNS zones as flannel's user: all are the pod network. Servers of an
		// older version write the role above as it was for them.
		{clusterRoles + "kuorum:policies", `{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"ClusterRole","metadata":{"name":"kuorum:policies"},"rules":[
			{"apiGroups":[""],"resources":["pods","namespaces"],"verbs":["list","watch"]},
			{"apiGroups":["networking.k8s.io"],"resources":["networkpolicies"],"verbs":["list","watch"]},
			{"apiGroups":[""],"resources":["events"],"verbs":["create"]},
			{"apiGroups":[""],"resources":["configmaps"],"resourceNames":["` + CustomDNS + `"],"verbs":["list","watch"]}]}`},
		binding("kuorum:policies", "kuorum:policies", "User", users.UserFlannel),
		// Balancers that hold the addresses of Services ask as flannel's user too, for those with externalTrafficPolicy Local.
		{clusterRoles + "kuorum:services", `{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"ClusterRole","metadata":{"name":"kuorum:services"},"rules":[
			{"apiGroups":[""],"resources":["services"],"verbs":["list","watch"]}]}`},
		binding("kuorum:services", "kuorum:services", "User", users.UserFlannel),
		// Balancers read this one to see whether an API server works, and wait behind nobody: else one that has much
		// to do would be taken for one whose etcd hangs. By the watch, of an event that nobody writes, they see whether that has a leader.
		{clusterRoles + "kuorum:endpoint", `{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"ClusterRole","metadata":{"name":"kuorum:endpoint"},"rules":[
			{"apiGroups":[""],"resources":["namespaces"],"resourceNames":["default"],"verbs":["get"]},
			{"apiGroups":[""],"resources":["events"],"resourceNames":["kuorum-endpoint"],"verbs":["watch"]}]}`},
		binding("kuorum:endpoint", "kuorum:endpoint", "User", users.UserEndpoint),
		{flowSchemas + "kuorum-endpoint", `{"apiVersion":"flowcontrol.apiserver.k8s.io/v1","kind":"FlowSchema","metadata":{"name":"kuorum-endpoint"},"spec":{
			"priorityLevelConfiguration":{"name":"exempt"},"matchingPrecedence":100,"rules":[{"subjects":[{"kind":"User","user":{"name":"` + users.UserEndpoint + `"}}],
			"resourceRules":[{"apiGroups":[""],"resources":["namespaces"],"namespaces":["default"],"verbs":["get"]},
			{"apiGroups":[""],"resources":["events"],"namespaces":["default"],"verbs":["watch"]}]}]}}`},
	}
}

// AdmissionObjects keep a kubelet from what NodeRestriction lets it do to its own Node (ADR 0070). A pod CIDR out of range
// ends every controller-manager that starts; a finalizer keeps the Node of a removed machine, and that in the pods' network.
// They name all versions, since for a single one the controller-manager would have the API's schemas built, to check types.
func AdmissionObjects() []Object {
	return []Object{
		{admissions + "validatingadmissionpolicies/kuorum-nodes", `{"apiVersion":"admissionregistration.k8s.io/v1","kind":"ValidatingAdmissionPolicy","metadata":{"name":"kuorum-nodes"},"spec":{
			"matchConstraints":{"resourceRules":[{"apiGroups":[""],"apiVersions":["*"],"operations":["CREATE","UPDATE"],"resources":["nodes","nodes/status"]}]},
			"matchConditions":[{"name":"kubelets","expression":"'system:nodes' in request.userInfo.groups"}],"validations":[
			{"expression":"object.?spec.?podCIDRs.orValue([]) == (oldObject == null ? [] : oldObject.?spec.?podCIDRs.orValue([]))",
			"message":"a node may not choose its pod CIDR","reason":"Forbidden"},
			{"expression":"object.metadata.?finalizers.orValue([]) == (oldObject == null ? [] : oldObject.metadata.?finalizers.orValue([]))",
			"message":"a node may not change its finalizers","reason":"Forbidden"}]}}`},
		{admissions + "validatingadmissionpolicybindings/kuorum-nodes", `{"apiVersion":"admissionregistration.k8s.io/v1","kind":"ValidatingAdmissionPolicyBinding",
			"metadata":{"name":"kuorum-nodes"},"spec":{"policyName":"kuorum-nodes","validationActions":["Deny"]}}`},
	}
}

// DNSObjects are the Service that everybody looks for who wants the cluster's DNS. It has no
// endpoints, since those may not be link-local: the agents lead to the node's own what is sent there.
func DNSObjects(spec *cluster.Spec) []Object {
	return []Object{{"/api/v1/namespaces/kube-system/services/kube-dns", fmt.Sprintf(`{"apiVersion":"v1","kind":"Service","metadata":{"name":"kube-dns","namespace":"kube-system",
		"labels":{"k8s-app":"kube-dns","kubernetes.io/cluster-service":"true","kubernetes.io/name":"CoreDNS"}},"spec":{"clusterIP":%q,"ports":[
		{"name":"dns","port":53,"protocol":"UDP"},{"name":"dns-tcp","port":53,"protocol":"TCP"}]}}`, spec.DNSServiceIP())}}
}

// ElectionObjects let programs take leases in namespaces of the cluster's own choice:
// upstream's roles let both use any Lease in one namespace only.
func ElectionObjects(spec *cluster.Spec) []Object {
	var objects []Object
	for program, e := range spec.Elections() {
		if e.ResourceNamespace == cluster.DefaultElection(program).ResourceNamespace {
			continue
		}
		name := "kuorum:leader-election:" + program
		objects = append(objects,
			Object{clusterRoles + name, fmt.Sprintf(`{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"ClusterRole","metadata":{"name":%q},"rules":[
			{"apiGroups":["coordination.k8s.io"],"resources":["leases"],"verbs":["create"]},
			{"apiGroups":["coordination.k8s.io"],"resources":["leases"],"resourceNames":[%q],"verbs":["get","update"]}]}`, name, e.ResourceName)},
			binding(name, name, "User", "system:"+program))
	}
	return objects
}

func binding(name, role, kind, who string) Object {
	return Object{roleBindings + name, fmt.Sprintf(`{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"ClusterRoleBinding","metadata":{"name":%q},
		"roleRef":{"apiGroup":"rbac.authorization.k8s.io","kind":"ClusterRole","name":%q},
		"subjects":[{"apiGroup":"rbac.authorization.k8s.io","kind":%q,"name":%q}]}`, name, role, kind, who)}
}
