# want: nodeLifecycle.gracePeriod: 4s is not between 5s and 1h0m0s
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  kubernetes:
    nodeLifecycle:
      gracePeriod: 4s
