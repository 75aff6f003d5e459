# want: nodeLifecycle.gracePeriod: 7.5s is not a whole number of seconds
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  kubernetes:
    nodeLifecycle:
      gracePeriod: 7500ms
