# want: spec.kubernetes.featureGates: expected a mapping, found the text "A=true,B=false"
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  kubernetes: {featureGates: "A=true,B=false"}
