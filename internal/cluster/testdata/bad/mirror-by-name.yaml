# want: spec.registries.mirrors: expected a list, found a mapping
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  registries: {mirrors: {docker.io: {endpoint: ["https://mirror.example"]}}}
