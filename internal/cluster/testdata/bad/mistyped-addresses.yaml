# want: spec.endpoint.address: "192.168.1.300" is neither an IP address nor a name
# want: spec.registries.mirrors[0].endpoints[0]: "http://10.0.0:5000" is no URL
apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: a}
spec:
  endpoint: {type: address, address: 192.168.1.300}
  registries:
    mirrors:
      - {registry: docker.io, endpoints: ["http://10.0.0:5000"]}
