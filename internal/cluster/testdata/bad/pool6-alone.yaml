# want: spec.network.loadBalancers.addresses: all are of IPv6
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}
    loadBalancers: {addresses: ["2001:2::10"]}
