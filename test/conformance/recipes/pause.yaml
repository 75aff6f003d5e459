names: [pause:3.10.2]
files:
- {to: pause, from: pause}
config: {entrypoint: [/pause], user: "65535:65535"}
