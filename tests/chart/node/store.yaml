# Where docs/kubernetes.md has it: below kubeadm.yaml.
etcd:
  external:
    endpoints: [https://node.kvd.example:2379]
    caFile: /run/node/pki/etcd/ca.crt
    certFile: /run/node/pki/apiserver-etcd-client.crt
    keyFile: /run/node/pki/apiserver-etcd-client.key
# So that it compacts while tests look.
apiServer:
  extraArgs: [{name: etcd-compaction-interval, value: 10s}]
