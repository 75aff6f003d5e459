# want: spec.endpoint.address: 10.244.7.1 is in 10.244.0.0/16, which is spec.network.pods
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  endpoint: {type: address, address: "10.244.7.1:6443"}
