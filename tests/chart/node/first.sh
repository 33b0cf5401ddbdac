#!/usr/bin/env bash
# The first process of the node that node.sh creates. It prepares the namespaces, starts Kubernetes and
# runs a command. When it exits, the kernel kills the node's other processes.
set -euo pipefail
. "$KVD_NODE_FILES/prepare.sh"
export KUBECONFIG=/run/node/pki/super-admin.conf
pki=/run/node/pki
images=("$KVD_NODE_HOME"/images/kvd-*.tar)
[ -e "${images[0]}" ] || { echo "the image of kvd is missing: make kubernetes-image" >&2; exit 1; }

# start_kubelet NODE PORT KUBECONFIG TAINTS
# A kubelet creates a socket in /var/lib/kubelet regardless of --root-dir, so each one gets a private copy of that
# directory. Its other mounts still propagate to containerd.
start_kubelet() {
  sed -e "s/NODE/$1/g" -e "s/PORT/$2/" -e "s/TAINTS/$4/" "$files/kubelet.yaml" >"/run/node/$1/kubelet.yaml"
  daemon "$1-kubelet" unshare --mount --propagation unchanged sh -c 'mount -t tmpfs tmpfs /var/lib/kubelet && exec "$@"' sh \
    kubelet --kubeconfig="$3" --config="/run/node/$1/kubelet.yaml" --root-dir="/run/node/$1/kubelet" \
    --cert-dir="/run/node/$1/kubelet-pki" --node-ip=10.99.0.1 --hostname-override="$1"
}

cat "$files/kubeadm.yaml" "$files/names.yaml" >/run/node/certs.yaml
kubeadm init phase certs all --config /run/node/certs.yaml >/run/node/log/kubeadm.log
kubeadm init phase kubeconfig all --config "$files/kubeadm.yaml" --kubeconfig-dir $pki >>/run/node/log/kubeadm.log

# kvd uses the certificates that kubeadm creates for etcd. kubeadm configures the API server for an
# external etcd, which is the tenant "node".
daemon store "$KVD_NODE_KVD" --name=store --data-dir=/run/node/store \
  --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 \
  --listen-peer-urls=https://127.0.0.1:2380 --initial-advertise-peer-urls=https://127.0.0.1:2380 --initial-cluster=store=https://127.0.0.1:2380 \
  --cert-file=$pki/etcd/server.crt --key-file=$pki/etcd/server.key --trusted-ca-file=$pki/etcd/ca.crt --client-cert-auth \
  --peer-cert-file=$pki/etcd/peer.crt --peer-key-file=$pki/etcd/peer.key --peer-trusted-ca-file=$pki/etcd/ca.crt --peer-client-cert-auth \
  --tenant-domain=kvd.example --tenant-allow-host-access
await "store" "$files/kvctl.sh" endpoint health
"$files/kvctl.sh" tenant create node >/run/node/log/tenant.log
for kind in configmaps events leases pods; do "$files/kvctl.sh" --tenant node shard split "/registry/$kind/"; done >>/run/node/log/tenant.log
cat "$files/kubeadm.yaml" "$files/store.yaml" >/run/node/kubeadm.yaml
mkdir -p /etc/kubernetes
mount -t tmpfs tmpfs /etc/kubernetes
kubeadm init phase control-plane apiserver --config /run/node/kubeadm.yaml >>/run/node/log/kubeadm.log
mapfile -t apiserver < <(sed -n 's/^    - \(kube-apiserver\|--.*\)$/\1/p' /etc/kubernetes/manifests/kube-apiserver.yaml)
daemon apiserver "${apiserver[@]}"

mkdir /run/node/network && cp "$files/network.conflist" /run/node/network/
container_engine node "${images[@]}" &
engines=($!)
container_engine spare "${images[@]}" &
engines+=($!)
await "API server" kubectl get --raw /readyz
kubectl create clusterrolebinding kubeadm:cluster-admins --clusterrole=cluster-admin --group=kubeadm:cluster-admins >/dev/null
daemon controllers kube-controller-manager --kubeconfig=$pki/controller-manager.conf --root-ca-file=$pki/ca.crt \
  --service-account-private-key-file=$pki/sa.key --use-service-account-credentials --leader-elect=false --bind-address=127.0.0.1
daemon scheduler kube-scheduler --kubeconfig=$pki/scheduler.conf --leader-elect=false --bind-address=127.0.0.1
for engine in "${engines[@]}"; do wait "$engine"; done
start_kubelet node 10250 $pki/kubelet.conf ""
# A second, tainted node, which one test can drain without disturbing the others.
start_kubelet spare 10251 "$KUBECONFIG" "{key: spare, effect: NoSchedule}"
daemon proxy kube-proxy --config="$files/proxy.yaml"
daemon dns coredns -conf "$files/Corefile"

# A pool of volumes for the claims.
for i in $(seq 60); do
  mkdir "/run/node/volumes/$i"
  sed "s/NUMBER/$i/g" "$files/volume.yaml"
done >/run/node/volumes.yaml
kubectl apply -f "$files/class.yaml" -f /run/node/volumes.yaml >/run/node/log/volumes.log
await "nodes that are ready" kubectl wait --for=condition=Ready node/node node/spare --timeout=10s
await "account for pods" kubectl get serviceaccount default
echo "Kubernetes is up after $SECONDS s"

"$@"
