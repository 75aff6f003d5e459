# Cluster {{.Metadata.Name}} for Kubespray: ansible-playbook -i inventory.yaml cluster.yml
# Try it with: ansible-inventory -i inventory.yaml --list
{{- if .EtcdExternal}}
# Kubespray knows no etcd that somebody else runs, and refuses an empty group "etcd":
# put machines into it, or take the files of the kind "kubeadm".
{{- end}}
all:
  vars:
    ansible_user: root
    # The domain of the cluster's DNS, in spite of its name.
    cluster_name: {{.Spec.Spec.DNS.Domain}}
    nodelocaldns_ip: {{.Spec.Spec.DNS.Address}}
    {{- if resolvers .Spec}}
    upstream_dns_servers:
    {{- range resolvers .Spec}}
    - {{quote .}}
    {{- end}}
    {{- end}}
    kube_pods_subnet: {{.Spec.Spec.Network.Pods}}
    kube_network_node_prefix: {{.Spec.Spec.Network.PodPrefix}}
    kube_service_addresses: {{.Spec.Spec.Network.Services}}
    kube_proxy_mode: nftables
    {{- if .ConnectsPods}}
    {{- if ne .Spec.Spec.Network.MTU 1500}}
    # flannel goes by the machines' links: give those the MTU of {{.Spec.Spec.Network.MTU}} first.
    {{- end}}
    kube_network_plugin: flannel
    flannel_backend_type: {{.Spec.Spec.Network.Backend}}
    flannel_interface_regexp: {{quote .Addresses}}
    {{- else}}
    kube_network_plugin: cni
    {{- end}}
    {{- if .Spec.Spec.Endpoint.Address}}
    loadbalancer_apiserver: {address: {{quote .EndpointHost}}, port: {{.Port}}}
    {{- end}}
    {{- with .EndpointName}}
    apiserver_loadbalancer_domain_name: {{quote .}}
    {{- end}}
    {{- if .ServersHoldVIP}}
    # One of the servers has that address, on one L2 network.
    kube_vip_enabled: true
    kube_vip_controlplane_enabled: true
    kube_vip_arp_enabled: true
    kube_vip_address: {{.EndpointHost}}
    {{- end}}
    {{- if not .EtcdExternal}}
    etcd_heartbeat_interval: "{{.Milliseconds .Spec.Spec.Etcd.Heartbeat}}"
    etcd_election_timeout: "{{.Milliseconds .Spec.Spec.Etcd.ElectionTimeout}}"
    etcd_quota_backend_bytes: "{{.Quota}}"
    {{- end}}
    {{- with .Spec.Spec.Registries.Mirrors}}
    containerd_registries_mirrors:
    {{- range .}}
    - prefix: {{quote .Directory}}
      mirrors:
      {{- range .Endpoints}}
      - {host: {{quote .}}, capabilities: [pull, resolve]}
      {{- end}}
    {{- end}}
    {{- end}}
    kube_encrypt_secret_data: true
    kubernetes_audit: true
    kube_apiserver_admission_control_config_file: true
    kube_apiserver_enable_admission_plugins: [NodeRestriction, PodSecurity{{if not .Spec.Spec.Kubernetes.AllowExternalIPs}}, DenyServiceExternalIPs{{end}}]
    kube_pod_security_use_default: true
    kube_pod_security_default_enforce: {{.Spec.Spec.Kubernetes.PodSecurity}}
    kube_cert_validity_period: {{.Spec.Spec.Certificates.Life}}
    kubelet_max_pods: {{.Spec.Spec.Kubernetes.MaxPods}}
    {{- with .Spec.Spec.Kubernetes.FeatureGates}}
    kube_feature_gates:
    {{- range $name, $on := .}}
    - {{$name}}={{$on}}
    {{- end}}
    {{- end}}
    {{- with .Spec.Spec.Kubernetes.NodeLifecycle}}
    kubelet_config_extra_args: {nodeLeaseDurationSeconds: {{.Lease.Seconds}}}
    kube_controller_node_monitor_grace_period: {{.GracePeriod}}
    kube_controller_node_monitor_period: {{.MonitorPeriod}}
    kube_apiserver_pod_eviction_not_ready_timeout_seconds: "{{.Toleration.Seconds}}"
    kube_apiserver_pod_eviction_unreachable_timeout_seconds: "{{.Toleration.Seconds}}"
    {{- end}}
    {{- with .Spec.Spec.Kubernetes.ControllerManager.LeaderElection}}
    kube_controller_manager_leader_elect_lease_duration: {{.LeaseDuration}}
    kube_controller_manager_leader_elect_renew_deadline: {{.RenewDeadline}}
    kube_kubeadm_controller_extra_args: {leader-elect-retry-period: {{.RetryPeriod}}}
    {{- end}}
    {{- with .Spec.Spec.Kubernetes.Scheduler.LeaderElection}}
    kube_scheduler_leader_elect_lease_duration: {{.LeaseDuration}}
    kube_scheduler_leader_elect_renew_deadline: {{.RenewDeadline}}
    kube_kubeadm_scheduler_extra_args: {leader-elect-retry-period: {{.RetryPeriod}}}
    {{- end}}
  hosts:
  {{- range .Spec.Spec.Nodes}}
    {{quote .Name}}:
      ansible_host: {{.Address}}
      ip: {{.Address}}
      {{- if $.HasMember .}}
      etcd_member_name: {{quote .Name}}
      {{- end}}
      {{- with .AllLabels}}
      node_labels:
      {{- range $name, $value := .}}
        {{$name}}: {{quote $value}}
      {{- end}}
      {{- end}}
      {{- with $.Taints .}}
      node_taints:
      {{- range .}}
      - {{quote .}}
      {{- end}}
      {{- end}}
  {{- end}}
  children:
    kube_control_plane:
      hosts:
      {{- range .Servers}}
        {{quote .Name}}:
      {{- end}}
    etcd:
      hosts:
      {{- range .EtcdNodes}}
        {{quote .Name}}:
      {{- end}}
    # Those that take pods. Kubespray keeps pods off servers that are not here.
    kube_node:
      hosts:
      {{- range .ForPods}}
        {{quote .Name}}:
      {{- end}}
    {{- if .Balancers}}
    # Kubespray leaves them alone: files of the kind "balancer" are for them.
    balancers:
      hosts:
      {{- range .Balancers}}
        {{quote .Name}}:
      {{- end}}
    {{- end}}
