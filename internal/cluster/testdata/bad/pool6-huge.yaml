# want: spec.network.loadBalancers.addresses: these are too many addresses
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}
    loadBalancers: {addresses: [198.18.0.200, "2001:2::1-2001:2::ffff:ffff:ffff:ffff"]}
