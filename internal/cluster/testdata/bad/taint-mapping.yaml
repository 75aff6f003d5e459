# want: spec.nodes[0].taints[0]: expected text, found a mapping
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  nodes: [{name: a, role: server, taints: [{key: gpu, effect: NoSchedule}]}]
