# want: spec.endpoint.vip: expected a mapping, found the text "198.18.0.254"
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  endpoint: {vip: 198.18.0.254}
