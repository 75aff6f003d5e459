# The first server of cluster {{.Metadata.Name}}: kubeadm init --config /etc/kubernetes/kubeadm.yaml
# Try it with: kubeadm config validate --config kubeadm.yaml
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
{{.Registration}}localAPIEndpoint: {advertiseAddress: {{.Node.Address}}, bindPort: 6443}
# Some balancers take their time until they lead to the first server.
timeouts: {kubernetesAPICall: 4m0s}
---
# What is said from here on is kept in the cluster, and counts for all of its machines.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
clusterName: {{quote .Metadata.Name}}
kubernetesVersion: {{kubernetes}}
# Kubeconfigs lead here. Without it no other server could join.
controlPlaneEndpoint: {{quote .API}}
certificateValidityPeriod: {{.Spec.Spec.Certificates.Life}}
encryptionAlgorithm: ECDSA-P256
networking:
  podSubnet: {{.Spec.Spec.Network.Pods}}
  serviceSubnet: {{.Spec.Spec.Network.Services}}
  dnsDomain: {{.Spec.Spec.DNS.Domain}}
apiServer:
  certSANs:
{{- range .APINames}}
  - {{quote .}}
{{- end}}
  extraArgs:
  # Which pods namespaces without a label admit.
  - {name: admission-control-config-file, value: {{apiServerDir}}/admission.yaml}
  # Secrets are encrypted in etcd. All servers have the same key.
  - {name: encryption-provider-config, value: {{apiServerDir}}/encryption.yaml}
  # Who changed what, and who read secrets.
  - {name: audit-policy-file, value: {{apiServerDir}}/audit.yaml}
  - {name: audit-log-path, value: /var/log/kubernetes/audit.log}
{{- range .Flags "kube-apiserver"}}
  - {{.}}
{{- end}}
  extraVolumes:
  - {name: settings, hostPath: {{apiServerDir}}, mountPath: {{apiServerDir}}, readOnly: true, pathType: Directory}
  - {name: audit-log, hostPath: /var/log/kubernetes, mountPath: /var/log/kubernetes, pathType: DirectoryOrCreate}
controllerManager:
  extraArgs:
{{- range .Flags "kube-controller-manager"}}
  - {{.}}
{{- end}}
scheduler:
  extraArgs:
{{- range .Flags "kube-scheduler"}}
  - {{.}}
{{- end}}
etcd:
{{- if or .EtcdApart .EtcdExternal}}
  external:
    endpoints:
    {{- range .EtcdURLs}}
    - {{.}}
    {{- end}}
    caFile: /etc/kubernetes/pki/etcd/ca.crt
    certFile: /etc/kubernetes/pki/apiserver-etcd-client.crt
    keyFile: /etc/kubernetes/pki/apiserver-etcd-client.key
{{- else}}
  local:
    extraArgs:
    {{- range .Flags "etcd"}}
    - {{.}}
    {{- end}}
{{- end}}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: systemd
maxPods: {{.Spec.Spec.Kubernetes.MaxPods}}
nodeLeaseDurationSeconds: {{.Spec.Spec.Kubernetes.NodeLifecycle.Lease.Seconds}}
{{- template "gates" .Spec.Spec.Kubernetes.FeatureGates}}
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
{{- template "gates" .Spec.Spec.Kubernetes.FeatureGates}}
{{- define "gates"}}
{{- if .}}
featureGates:
{{- range $name, $on := .}}
  {{$name}}: {{$on}}
{{- end}}
{{- end}}
{{- end}}
