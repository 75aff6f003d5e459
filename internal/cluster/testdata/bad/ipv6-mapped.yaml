# want: spec.network.ipv6.services: ::ffff:10.96.0.0/112 is not for machines
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    ipv6: {pods: "fd00:10:244::/56", services: "::ffff:10.96.0.0/112"}
