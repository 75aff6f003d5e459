#!/bin/bash
# What sctp.go has an emulated machine run.
set -eu
modprobe -a sctp sch_netem
echo 127.0.0.1 localhost >/etc/hosts

up() { # with that backend
  cat >"$HOME/cluster.yaml" <<END
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: emulated}
spec:
  servers: 1
  workers: 1
  network:
    backend: $1
    ipv6: {pods: "fd00:10:244::/56", services: "fd00:10:96::/112"}
END
  kuorum up -f "$HOME/cluster.yaml" --timeout 10m
  kuorum image import /usr/local/bin/agnhost.tar
  # The suite's server hangs up as soon as it has answered, often before a client that is emulated has said what it
  # wants to say, which that takes for a failure. It has the time when packets take theirs.
  for node in cp1 w1; do
    kuorum lab console $node -- sh -c 'while sleep 1; do
      for pod in $(ls /sys/class/net | grep ^veth); do tc qdisc replace dev $pod root netem delay 100ms; done
    done' &
  done
}

specs() {
  e2e.test --ginkgo.v --ginkgo.no-color --provider=skeleton --kubeconfig="$HOME/.kube/config" "$@"
}

up vxlan
# Those from a node skip themselves everywhere (kubernetes/kubernetes#96482).
specs --ginkgo.focus='sig-network.*SCTPConnectivity' --ginkgo.skip='for node-|intra-pod'
kuorum down emulated

# This kernel has WireGuard too, unlike those of most computers that test.
up wireguard
kuorum lab console w1 -- ip link show type wireguard | grep flannel-wg
specs --ginkgo.focus='sig-network.*intra-pod.*SCTPConnectivity'
