# want: spec.servers: expected a whole number, found a mapping
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  servers: {{ servers }}
