names: [e2e-test-images/nautilus:1.8]
above: agnhost
files:
- {to: nautilus.jpg, from: nautilus/html/nautilus.jpg, mode: 0644}
- {to: data.json, from: nautilus/html/data.json, mode: 0644}
config: {entrypoint: [/agnhost], cmd: [test-webserver]}
