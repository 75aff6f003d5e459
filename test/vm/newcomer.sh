#!/bin/bash
# What a newcomer does on a fresh Debian, and what needs its cgroup v2. vm_test.go reads what it says.

try() {
  echo "== $*"
  "$@" || { echo "FAILED ($?): $*"; exit 1; }
}

cgroup() { # that of the pod, and not more
  cat "$(find /sys/fs/cgroup/kuorum -path '*/kubepods/*' -name memory.max | xargs grep -l '^50331648$' | head -1 | xargs dirname)/$1"
}
is() { echo "$1 is $2, want $3"; test "$2" = "$3"; }

# As other hosts have it: systemd-resolved, a file that nobody may change, a strict umask, and the program behind a link to
# a /home of its own.
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
echo 127.0.0.1 localhost >/etc/hosts
try chattr +i /etc/hosts
umask 077
mount -t tmpfs tmpfs /home
mv /usr/local/bin/kuorum /home/ && ln -s /home/kuorum /usr/local/bin/kuorum

try is "the root of cgroups" "$(stat -fc %T /sys/fs/cgroup)" cgroup2fs
try host.test -test.run Cgroup\|Freeze\|EmptyRoot\|FileSystem\|Outlive
kuorum doctor | tee /tmp/doctor
try grep -q '^cgroups  *ok' /tmp/doctor
try grep -q '^ct-timeout .* in the kernel' /tmp/doctor
try sh -c "! grep '^[a-z-]*  *failed' /tmp/doctor"
try kuorum up vm --servers 1 --timeout 10m
try is "the mode of a machine's root directory" "$(kuorum lab console cp1 -- stat -c %a /)" 755
try kuorum lab console cp1 -- grep -w cp1 /etc/hosts
kuorum logs cp1 agent >/tmp/agent
try grep -q 'started" component=etcd' /tmp/agent
try sh -c "! grep 'may wait for it' /tmp/agent" # this kernel takes the rules of peerport
try kuorum image import /usr/local/bin/hello.tar
try kuorum kubectl apply -f - <<'POD'
apiVersion: v1
kind: Pod
metadata: {name: limited}
spec:
  containers:
  - {name: hello, image: "hello:1", imagePullPolicy: Never, resources: {limits: {cpu: 200m, memory: 48Mi}}}
POD
try kuorum kubectl wait --for=condition=Ready pod/limited --timeout=5m
try is "its limit of processors" "$(cgroup cpu.max)" "20000 100000"
try kuorum fault pause cp1 --for 3s
try kuorum kubectl wait --for=condition=Ready node/cp1 --timeout=5m
try kuorum down vm
try test ! -e /sys/fs/cgroup/kuorum
echo "== all is well"
