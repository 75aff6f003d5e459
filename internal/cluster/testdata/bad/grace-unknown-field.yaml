# want: did you mean "toleration"?
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  kubernetes:
    nodeLifecycle:
      tolerations: 30s
