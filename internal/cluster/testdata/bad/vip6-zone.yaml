# want: spec.endpoint.vip.ipv6: "2001:2::5%eth0" is not an IPv6 address
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network: {ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}}
  endpoint: {vip: {ipv6: "2001:2::5%eth0"}}
