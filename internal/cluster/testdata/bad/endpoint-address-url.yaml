# want: spec.endpoint.address: "https://api.example:6443" is neither an IP address nor a name such as api.example.org
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  endpoint: {type: address, address: "https://api.example:6443"}
