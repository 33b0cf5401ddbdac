// Package kubeadm follows docs/standby.md, docs/replace-etcd.md and docs/converted.md in a cluster
// that real kubeadm has created, with a kubelet and an API server. With a standby, it undoes the
// deletion of a namespace in stock etcd. It then converts etcd, starts a continuous backup, runs
// kubeadm upgrade, restores a snapshot, and goes back to etcd. No acknowledged write may be lost.
//
// The cluster has one control plane node. The two other members of etcd's cluster are processes on
// that node, because three control planes need more than two cores.
//
// The test runs in the namespaces that tests/chart/node.sh creates, with first.sh as their first
// process. Run it with make test-kubeadm.
package kubeadm
