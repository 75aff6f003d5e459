# want: nodeLifecycle.toleration: -1s is not between 1s and 24h0m0s
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  kubernetes:
    nodeLifecycle:
      toleration: -1s
