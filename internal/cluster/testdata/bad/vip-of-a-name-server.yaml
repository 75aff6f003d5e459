# want: spec.endpoint.address: 198.18.0.200 is another machine's (spec.dns.upstream[0])
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  endpoint: {address: 198.18.0.200}
  dns: {upstream: [198.18.0.200]}
