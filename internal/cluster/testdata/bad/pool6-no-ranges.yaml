# want: spec.network.loadBalancers.addresses[1]: this cluster has IPv4 only: give it the ranges of spec.network.ipv6
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  network: {loadBalancers: {addresses: [198.18.0.200, "2001:2::10"]}}
