# want: nodeLifecycle.toleration: cannot be 0 or empty: remove the line for the default, 5m0s
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  kubernetes:
    nodeLifecycle:
      toleration: 0s
