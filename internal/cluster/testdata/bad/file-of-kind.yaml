# want: apiVersion: "kind.x-k8s.io/v1alpha4" is not known, this kuorum reads "kuorum.dev/v1alpha1"
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes:
- role: control-plane
