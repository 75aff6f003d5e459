# want: spec.endpoint.vip.multicast: expected true or false, found the text "224.0.0.18"
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  endpoint: {vip: {multicast: 224.0.0.18}}
