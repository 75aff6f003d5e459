# want: spec.network.loadBalancers.addresses[1]: "198.18.0.201" is not an IPv6 address
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}
    loadBalancers: {addresses: [198.18.0.200, "2001:2::1-198.18.0.201"]}
