names: [e2e-test-images/kitten:1.8]
above: agnhost
files:
- {to: kitten.jpg, from: kitten/html/kitten.jpg, mode: 0644}
- {to: data.json, from: kitten/html/data.json, mode: 0644}
# The spec of image volumes looks there for the name of the system from which upstream makes its images.
- {to: etc/os-release, text: "PRETTY_NAME=\"Debian's packages in place of Alpine Linux\"\n", mode: 0644}
config: {entrypoint: [/agnhost], cmd: [test-webserver]}
