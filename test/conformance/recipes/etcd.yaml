names: [etcd:3.6.8-0]
packages: shell
files:
- {to: usr/local/bin/etcd, from: etcd}
