# want: spec.endpoint.vip.ipv6: fd00:1::5 is not in the nodes' network 2001:2::/64
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network: {ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}}
  endpoint: {vip: {ipv6: "fd00:1::5"}}
