# want: spec.dns.upstream[0]: 10.96.0.10 is the cluster's own DNS
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  dns:
    upstream: [10.96.0.10]
