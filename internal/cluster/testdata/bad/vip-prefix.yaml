# want: spec.endpoint.address: "198.18.0.254/24" is not an IPv4 address such as 192.0.2.1
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  endpoint: {address: 198.18.0.254/24}
