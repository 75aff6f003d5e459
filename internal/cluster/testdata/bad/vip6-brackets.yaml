# want: spec.endpoint.vip.ipv6: "[2001:2::6443]" is not an IPv6 address such as 2001:2::6443
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  network: {ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}}
  endpoint: {vip: {ipv6: "[2001:2::6443]"}}
