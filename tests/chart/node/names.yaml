# Below kubeadm.yaml, for the certificate of the store: it serves its tenants by their names.
etcd:
  local:
    serverCertSANs: ["*.kvd.example"]
