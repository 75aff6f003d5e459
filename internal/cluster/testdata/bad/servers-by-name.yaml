# want: spec.servers: expected a whole number, found a list
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  servers: [cp1, cp2, cp3]
