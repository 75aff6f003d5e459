# want: spec.certificates.life: cannot read duration "365d": write a number and a unit up to hours
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  certificates: {life: 365d}
