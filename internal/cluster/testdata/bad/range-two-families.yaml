# want: spec.network.pods: "10.244.0.0/16,fd00:1::/56" is more than one range: use one of IPv4 here, and spec.network.ipv6 for a second one
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  network: {pods: "10.244.0.0/16,fd00:1::/56"}
