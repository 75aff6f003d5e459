# want: spec.endpoint.vip.interval: expected a duration such as 100ms, found the number 1
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  endpoint: {vip: {interval: 1}}
