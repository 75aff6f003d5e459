names: [e2e-test-images/glibc-dns-testing:2.0.0]
packages: tools
config: {cmd: [bash]}
