# want: spec.etcd.quotaMiB: expected a whole number, found the text "8Gi"
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  etcd: {quotaMiB: 8Gi}
