# want: spec.etcd.external.endpoints[0]: "https://***@etcd.example:2379"
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
spec:
  etcd:
    external: {endpoints: ["https://root:se/cr@t@etcd.example:2379"], ca: ca.crt, certificate: a.crt, key: a.key}
