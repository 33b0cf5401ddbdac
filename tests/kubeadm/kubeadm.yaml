apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.99.0.1, bindPort: 6443}
nodeRegistration: {name: node, criSocket: "unix:///run/node.sock"}
# The checks expect a machine of its own, with systemd and a registry.
skipPhases: [preflight]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: VERSION
imageRepository: localhost
dns: {disabled: true}
proxy: {disabled: true}
etcd:
  local:
    imageTag: 3.6.0
    extraArgs: [{name: initial-cluster, value: "node=https://10.99.0.1:2380,m2=https://10.99.0.1:22380,m3=https://10.99.0.1:32380"}]
# Stands in for the API servers of other nodes. With only its own member, each restart of that member would take over a minute.
apiServer:
  extraArgs: [{name: etcd-servers, value: "https://127.0.0.1:2379,https://10.99.0.1:22379,https://10.99.0.1:32379"}]
