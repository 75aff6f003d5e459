# want: spec.network.loadBalancers.addresses[0]: "198.18.0.200 " is not an IPv4 address such as 192.0.2.1, nor a range such as 192.0.2.10-192.0.2.19
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  network: {loadBalancers: {addresses: [198.18.0.200 - 198.18.0.210]}}
