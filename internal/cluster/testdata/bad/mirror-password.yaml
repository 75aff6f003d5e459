# want: spec.registries.mirrors[0].endpoints[0]: "https://***@mirror.example" has a user, and cluster.yaml is no place for passwords
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  registries: {mirrors: [{registry: docker.io, endpoints: ["https://me:secret@mirror.example"]}]}
