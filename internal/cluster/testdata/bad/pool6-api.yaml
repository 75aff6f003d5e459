# want: spec.network.loadBalancers.addresses[1]: 2001:2::11 is the address of the API
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}
    loadBalancers: {addresses: [198.18.0.200, "2001:2::10-2001:2::1f"]}
  endpoint: {vip: {ipv6: "2001:2::11"}}
