# want: spec.endpoint.vip.ipv6: 2001:2::53 is another machine's
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network: {ipv6: {pods: "fd00:1::/56", services: "fd00:2::/112"}}
  endpoint: {vip: {ipv6: "2001:2::53"}}
  dns: {upstream: ["2001:2::53"]}
