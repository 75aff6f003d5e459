package main

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"time"
)

// disruptive matches the specs that harm machines and daemons, of those for clouds that make sense on
// any. docs/conformance.md has the others, and why not.
const disruptive = `Etcd failure \[Disruptive\]|DaemonRestart \[Disruptive\]|Reboot \[Disruptive\]`

// bastionAddress is where specs enter machines: the lab's switch.
const bastionAddress = "198.18.0.1:22"

// tainted has servers without pods of users, as in a cloud: specs restart all machines that have some at
// the same time, and ask the API server meanwhile.
const tainted = `
  nodes:
  - {name: cp1, role: server, taints: ["node-role.kubernetes.io/control-plane:NoSchedule"]}
  - {name: cp2, role: server, taints: ["node-role.kubernetes.io/control-plane:NoSchedule"]}
  - {name: cp3, role: server, taints: ["node-role.kubernetes.io/control-plane:NoSchedule"]}
  - {name: w1, role: worker}
  - {name: w2, role: worker}`

// external gives nodes the address by which specs want to reach them from outside, as a cloud does.
const external = `apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: external-address}
spec:
  failurePolicy: Ignore
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes/status]}
  matchConditions:
  - {name: has-none, expression: "!object.status.addresses.exists(a, a.type == 'ExternalIP')"}
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        object.status.addresses.filter(a, a.type == 'InternalIP').map(a,
        JSONPatch{op: "add", path: "/status/addresses/-", value: Object.status.addresses{type: "ExternalIP", address: a.address}})
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: external-address}
spec: {policyName: external-address}
`

// likeCloud makes the lab's nodes reachable from outside.
func (p place) likeCloud(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	machines, err := p.machines(ctx)
	if err != nil {
		return err
	}
	kubectl := func(args ...string) *exec.Cmd {
		return p.program(ctx, append([]string{"-c", labName, "kubectl"}, args...)...)
	}
	apply := kubectl("apply", "-f", "-")
	apply.Stdin = strings.NewReader(external)
	if out, err := apply.CombinedOutput(); err != nil {
		return fmt.Errorf("cannot make the policy of external addresses: %w\n%s", err, out)
	}
	for _, m := range machines {
		// A change that is none, for kubelet may have nothing to say for minutes. The policy takes a moment to work.
		for has := ""; !strings.Contains(has, "ExternalIP"); {
			out, err := kubectl("patch", "node", m.Name, "--subresource=status", "--type=merge",
				"--patch", `{"status":{"phase":"Running"}}`, "--output", "jsonpath={.status.addresses}").CombinedOutput()
			if err != nil {
				return fmt.Errorf("cannot give %s an external address: %w\n%s", m.Name, err, out)
			}
			has = string(out)
		}
	}
	return nil
}
