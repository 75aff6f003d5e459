names: [e2e-test-images/nonroot:1.5]
packages: shell
config: {user: "1234"}
