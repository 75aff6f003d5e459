# want: spec.dns.upstream[0]: "192.0.2.53:5353" is not an IP address
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  dns: {upstream: ["192.0.2.53:5353"]}
