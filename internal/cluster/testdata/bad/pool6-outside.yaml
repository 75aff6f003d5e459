# want: spec.network.loadBalancers.addresses[1]: fd00:9::1 is not in the nodes' network
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}
    loadBalancers: {addresses: [198.18.0.200, "fd00:9::1-fd00:9::5"]}
