# want: spec.certificates.life: 5m0s is not between 20m0s and 43800h0m0s
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  certificates: {life: 5m}
