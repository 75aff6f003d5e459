# want: network.connectTimeout: cannot be 0 or empty
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    connectTimeout: 0s
