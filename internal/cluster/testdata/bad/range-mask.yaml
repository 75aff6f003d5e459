# want: spec.network.nodes: "192.168.1.0/255.255.255.0" is not a range such as 10.244.0.0/16
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  network: {nodes: 192.168.1.0/255.255.255.0}
