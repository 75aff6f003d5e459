# want: spec.nodes[0].name: "a.example.org" is not a name: use lower-case letters, digits and '-', with a letter or digit at both ends
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  nodes: [{name: a.example.org, role: server}]
