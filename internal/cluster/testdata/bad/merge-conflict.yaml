# want: not YAML: could not find expected ':'
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
<<<<<<< ours
  servers: 3
=======
  servers: 5
>>>>>>> theirs
