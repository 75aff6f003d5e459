# want: spec.lab.offline: expected true or false, found the text "yes"
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  lab: {offline: yes}
