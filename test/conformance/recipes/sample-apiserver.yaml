names: [e2e-test-images/sample-apiserver:1.29.2]
packages: shell
files:
- {to: sample-apiserver, from: sample-apiserver}
config: {entrypoint: [/sample-apiserver]}
