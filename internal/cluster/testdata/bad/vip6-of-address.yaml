# want: spec.endpoint.vip: there is no virtual IP with the type "address"
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  network: {ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}}
  endpoint: {type: address, address: api.example, vip: {ipv6: "2001:2::6443"}}
