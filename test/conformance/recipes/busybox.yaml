names: [e2e-test-images/busybox:1.37.0-1, build-image/distroless-iptables:v0.9.6]
packages: shell
files:
- {to: bin/sysctl, target: busybox} # Debian's is in /sbin
# Specs look for what busybox's shell says, and call it /bin/sh. Others look for variables with names such
# as data-1, which this old one keeps to itself, and call it sh.
- {to: bin/sh, target: busybox}
- {to: usr/local/bin/sh, target: /bin/bash}
config: {cmd: [sh]}
