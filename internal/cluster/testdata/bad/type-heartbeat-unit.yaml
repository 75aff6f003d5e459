# want: spec.etcd.heartbeat: cannot read duration "100 ms": write a number and a unit up to hours, such as 100ms, 1.5s or 24h
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  etcd:
    heartbeat: 100 ms
