# Appended to kubeadm.yaml. The server certificate of the store must cover the names of its tenants.
etcd:
  local:
    serverCertSANs: ["*.kvd.example"]
