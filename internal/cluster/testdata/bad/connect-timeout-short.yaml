# want: network.connectTimeout: 500ms is not between 1s and 2m0s
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    connectTimeout: 500ms
