apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata:
  name: demo
spec:
  nodes:
    - name: cp1
      role: server
      address: 198.18.0.61
      moved:
        times: 1
        from:
          - 198.18.0.11
    - name: cp2
      role: server
      address: 198.18.0.12
    - name: w1
      role: worker
      address: 198.18.0.101
      moved:
        times: 2
  network:
    nodes: 198.18.0.0/24
    pods: 10.244.0.0/16
    podPrefix: 24
    services: 10.96.0.0/16
    backend: vxlan
    mtu: 1500
    connectTimeout: 1s
  endpoint:
    type: vip
    address: 198.18.0.254
    vip:
      id: 51
      interval: 100ms
  dns:
    domain: cluster.local
    address: 169.254.20.10
  etcd:
    heartbeat: 100ms
    electionTimeout: 1s
    quotaMiB: 2048
  kubernetes:
    podSecurity: baseline
    maxPods: 110
    nodeLifecycle:
      gracePeriod: 50s
      toleration: 5m0s
    controllerManager:
      leaderElection:
        leaseDuration: 15s
        renewDeadline: 10s
        retryPeriod: 2s
        resourceName: kube-controller-manager
        resourceNamespace: kube-system
        resourceLock: leases
    scheduler:
      leaderElection:
        leaseDuration: 15s
        renewDeadline: 10s
        retryPeriod: 2s
        resourceName: kube-scheduler
        resourceNamespace: kube-system
        resourceLock: leases
  certificates:
    life: 8760h0m0s
  lab: {}
