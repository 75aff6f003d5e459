# want: spec.nodes[0].role: "control-plane" is not one of server, worker, etcd, balancer
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  nodes: [{name: a, role: control-plane}]
