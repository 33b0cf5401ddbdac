#!/usr/bin/env bash
# The first process of the node that tests/chart/node.sh creates for this suite. It prepares the images,
# the certificates, the kubelet and /run/node/kubeadm.yaml for kubeadm init, and then runs a command.
set -euo pipefail
. "$KVD_NODE_FILES/prepare.sh"
here=$(dirname "$0")

# Hide the machine's directories from kubeadm and from the guide's commands.
mkdir -p /etc/kubernetes
for dir in /etc/kubernetes /var/lib /mnt; do
  mkdir -p "/run/node/root$dir"
  mount --bind "/run/node/root$dir" $dir
done
mount --bind /run/node/log /var/log # node.sh keeps this directory after a failure

# image NAME TAGS FILE...: builds an image from programs. Its command is NAME.
image() {
  local name=$1 tags=$2 dir
  dir=$(mktemp -d /run/node/image-XXXXXX)
  ln -s "$3" "$dir/$name"
  [ $# = 3 ] || ln -s "${@:4}" "$dir"
  # The programs of conda-forge need no library, but they need the loader.
  cp --parents /lib*/ld-linux* "$dir"
  # shellcheck disable=SC2086
  "$files/image.sh" "$dir" "$name" $tags >"$dir.tar"
}

bin=$KVD_NODE_HOME/programs/bin
version=$(kubeadm version -o short)
image kube-apiserver "$(echo localhost/kube-{apiserver,controller-manager,scheduler}:"$version")" "$bin"/kube-{apiserver,controller-manager,scheduler}
image etcd localhost/etcd:3.6.0 "$KVD_TEST_ETCDS/3.6/etcd"
image etcd "localhost/kvd/etcd:3.7.0-kvd.1 localhost/kvd/etcd:3.7.0-kvd.2" "$KVD_NODE_KVD"
mkdir /run/node/network && cp "$files/network.conflist" /run/node/network/
container_engine node /run/node/image-*.tar

{
  sed "s/VERSION/$version/" "$here/kubeadm.yaml"
  echo ---
  sed -e 's/NODE/node/g; s/PORT/10250/; s/TAINTS//; s|/run/node/pki|/etc/kubernetes/pki|; /^healthzPort/d' "$files/kubelet.yaml"
} >/run/node/kubeadm.yaml

# Does what the kubelet's unit does under kubeadm.
kubelet_service() {
  await "configuration of the kubelet" test -s /var/lib/kubelet/config.yaml
  exec kubelet --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml --node-ip=10.99.0.1
}

kubeadm init phase certs all --config /run/node/kubeadm.yaml >/run/node/log/certs.log
daemon kubelet kubelet_service
export KUBECONFIG=/etc/kubernetes/admin.conf PATH=$(dirname "$KVD_NODE_KVD"):$KVD_TEST_ETCDS/3.6:$PATH
echo "The node is ready for kubeadm after $SECONDS s"
"$@"
