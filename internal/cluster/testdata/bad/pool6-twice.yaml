# want: spec.network.loadBalancers.addresses[2]: "2001:2:0:0::A" overlaps spec.network.loadBalancers.addresses[1]
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  network:
    ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}
    loadBalancers: {addresses: [198.18.0.200, "2001:2::a", "2001:2:0:0::A"]}
