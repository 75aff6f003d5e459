# want: spec.endpoint.vip.ipv6: this cluster has IPv4 only
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  endpoint: {vip: {ipv6: "2001:2::5"}}
