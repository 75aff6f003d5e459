# Every field, none with its default.
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata:
  name: prod-1
spec:
  nodes:
    - name: a
      role: server
      address: 172.16.0.10
      labels:
        topology.kubernetes.io/zone: eu-1
        node.kubernetes.io/instance-type: big
        example.com/rack: "12"
        example.com/ssd: "on"
        empty: ""
    - name: b
      role: worker
      address: 172.16.255.254
  network:
    nodes: 172.16.0.0/16
    pods: 10.0.0.0/12
    podPrefix: 23
    services: 10.200.0.0/20
    backend: host-gw
    mtu: 9000
    connectTimeout: 3s
    ipv6:
      nodes: 2001:db8:1::/64
      pods: 2001:db8:2:100::/56
      services: 2001:db8:3::/108
  endpoint:
    type: vip
    address: 172.16.0.5
    vip:
      id: 7
      interval: 250ms
  dns:
    domain: k8s.example.com
    address: 169.254.1.1
    upstream:
      - 192.0.2.53
      - "2001:db8::53"
  etcd:
    heartbeat: 20ms
    electionTimeout: 200ms
    quotaMiB: 8192
  kubernetes:
    podSecurity: restricted
    allowExternalIPs: true
    maxPods: 250
    featureGates:
      AllBeta: true
      SomeAlpha: false
    nodeLifecycle:
      gracePeriod: 20s
      toleration: 30s
    controllerManager:
      leaderElection:
        leaseDuration: 8s
        renewDeadline: 6s
        retryPeriod: 1500ms
        resourceName: own.controller-manager
        resourceNamespace: election
        resourceLock: leases
    scheduler:
      leaderElection:
        leaseDuration: 8s
        renewDeadline: 6s
        retryPeriod: 1500ms
        resourceName: own.scheduler
        resourceNamespace: election
        resourceLock: leases
  registries:
    mirrors:
      - registry: docker.io
        endpoints:
          - https://mirror.example.com
          - http://[2001:db8::5]:5000/cache/docker.io
      - registry: "*"
        endpoints: [http://192.0.2.7:5000]
  lab:
    port: 16443
