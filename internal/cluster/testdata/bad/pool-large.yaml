# want: spec.network.loadBalancers.addresses: these are too many addresses: use at most 256
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    nodes: 10.0.0.0/16
    loadBalancers: {addresses: [10.0.4.0-10.0.5.255]}
