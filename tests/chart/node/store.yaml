# Appended to kubeadm.yaml, to use the store as an external etcd.
etcd:
  external:
    endpoints: [https://node.kvd.example:2379]
    caFile: /run/node/pki/etcd/ca.crt
    certFile: /run/node/pki/apiserver-etcd-client.crt
    keyFile: /run/node/pki/apiserver-etcd-client.key
# Compact often, so that the tests can observe it.
apiServer:
  extraArgs: [{name: etcd-compaction-interval, value: 10s}]
