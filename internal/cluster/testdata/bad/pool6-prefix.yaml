# want: spec.network.loadBalancers.addresses[1]: "2001:2::100/124" is not an IPv6 address such as 2001:2::6443, nor a range such as 2001:2::10-2001:2::1f
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  network:
    ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}
    loadBalancers: {addresses: [198.18.0.200, "2001:2::100/124"]}
