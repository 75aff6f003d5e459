# want: spec.etcd.external.endpoints[0]: 10.96.5.11 is in 10.96.0.0/16, which is spec.network.services
# want: spec.etcd.external.endpoints[1]: 10.244.1.5 is in 10.244.0.0/16, which is spec.network.pods
# want: spec.etcd.external.endpoints[2]: fd00:10:244::5 is in fd00:10:244::/56, which is spec.network.ipv6.pods
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  network:
    pods: 10.244.0.0/16
    services: 10.96.0.0/16
    ipv6: {pods: "fd00:10:244::/56", services: "fd00:10:96::/112"}
  etcd:
    external:
      endpoints: ["https://10.96.5.11:2379", "https://10.244.1.5:2379", "https://[fd00:10:244::5]:2379"]
