names: [e2e-test-images/nonewprivs:1.4]
packages: shell
files:
- {to: usr/local/bin/nnp, from: nonewprivs, mode: 04755}
config: {cmd: [nnp]}
