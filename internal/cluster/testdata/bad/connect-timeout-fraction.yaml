# want: network.connectTimeout: 1.5s is not a whole number of seconds
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    connectTimeout: 1500ms
