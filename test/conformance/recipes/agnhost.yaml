names: [e2e-test-images/agnhost:2.63.0, e2e-test-images/agnhost:2.55]
packages: tools
files:
- {to: agnhost, from: agnhost}
- {to: agnhost-2, target: agnhost}
- {to: coredns, from: coredns}
- {to: localhost.crt, from: agnhost/porter/localhost.crt, mode: 0644}
- {to: localhost.key, from: agnhost/porter/localhost.key, mode: 0644}
- {to: usr/bin/nc, target: /bin/nc.openbsd} # in place of busybox's, which knows no UDP
- {to: bin/sh, target: dash} # busybox's runs its own nc, whatever the PATH has
# That of Debian's busybox knows no timeout, and crashes if it gets one. As that, this one is to try once.
- {to: etc/wgetrc, text: "tries = 1\n", mode: 0644}
config: {entrypoint: [/agnhost], cmd: [pause]}
