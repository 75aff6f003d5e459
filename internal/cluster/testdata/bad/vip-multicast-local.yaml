# want: spec.endpoint.vip: there is no virtual IP with the type "local"
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  endpoint: {type: local, vip: {multicast: true}}
