# want: spec.network.loadBalancers.addresses[0]: 198.18.0.195 is another machine's (spec.etcd.external.endpoints[0])
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  etcd:
    external: {endpoints: ["https://198.18.0.195:2379"], ca: ca.crt, certificate: a.crt, key: a.key}
  network:
    loadBalancers: {addresses: [198.18.0.190-198.18.0.200]}
