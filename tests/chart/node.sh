#!/usr/bin/env bash
# Runs a command in a temporary Kubernetes cluster on this machine:
#
#   tests/chart/node.sh bash                  # a shell with kubectl and helm
#   tests/chart/node.sh PROGRAM ARGUMENT...
#
# The node has its own PID, mount, network and other namespaces. It cannot see this machine's processes
# or reach its network, and all its processes exit with the first one. Its API server stores its data
# in a kvd tenant. The script requires root, and installs what is missing: containerd, runc and the
# CNI plugins from Debian, and Kubernetes from conda-forge.
#
# KVD_NODE_FIRST names a script that starts Kubernetes in another way, in place of node/first.sh.
set -euo pipefail
cd "$(dirname "$0")/../.."
home=$PWD/.tools/kubernetes
version=1.34.3

fail() { echo "$*" >&2; exit 1; }

# needs FILE PACKAGE...: installs the packages if the file is missing.
needs() {
  local file=$1
  shift
  [ -e "$file" ] || { apt-get update -q && apt-get -o DPkg::Lock::Timeout=300 install -y -q --no-install-recommends "$@"; } >"$home/install.log" 2>&1 ||
    fail "$file is missing, and apt-get could not install $*: see $home/install.log"
}

install_programs() {
  needs /usr/bin/containerd containerd
  needs /usr/sbin/runc runc
  needs /usr/lib/cni/bridge containernetworking-plugins
  needs /usr/sbin/iptables iptables
  needs /usr/sbin/conntrack conntrack
  needs /usr/sbin/ip iproute2
  needs /usr/bin/openssl openssl
  if [ ! -e "$home/programs/installed-$version" ]; then
    command -v micromamba >/dev/null || fail "Kubernetes' programs are missing, and so is micromamba, which installs them from conda-forge:
see https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html"
    rm -rf "$home/programs"
    micromamba create -y -q -p "$home/programs" -c conda-forge "kubernetes-server=$version" "kubernetes-node=$version" \
      "kubernetes-client=$version" kubernetes-helm coredns >"$home/install.log" 2>&1 ||
      fail "Kubernetes' programs could not be installed from conda-forge: see $home/install.log"
    touch "$home/programs/installed-$version"
  fi
}

# Builds the sandbox image, whose only program holds a pod's namespaces open.
make_pause_image() {
  [ ! -e "$home/images/pause.tar" ] || return 0
  mkdir -p "$home/images"
  CGO_ENABLED=0 go build -trimpath -buildvcs=false -o "$home/sandbox/pause" ./tests/chart/pause
  tests/chart/node/image.sh "$home/sandbox" pause localhost/pause:1 >"$home/pause.tar"
  mv "$home/pause.tar" "$home/images/"
}

controllers="cpu cpuacct cpuset memory devices freezer blkio pids systemd"

# Removes the control groups of nodes that have ended; those in use cannot be removed.
remove_groups() {
  local controller
  for controller in $controllers; do
    find "/sys/fs/cgroup/$controller" -depth -path "*/kvd-node-*" -type d -exec rmdir {} + 2>/dev/null || true
  done
}

make_groups() {
  local controller dir
  for controller in $controllers; do
    dir=/sys/fs/cgroup/$controller/kvd-node-$$
    mkdir "$dir"
    if [ "$controller" = cpuset ]; then
      cat "$dir/../cpuset.cpus" >"$dir/cpuset.cpus"
      cat "$dir/../cpuset.mems" >"$dir/cpuset.mems"
    fi
  done
  # By default, the whole group would get only as much CPU time as one process outside it. Give it
  # the weight of six, at this script's niceness, which otherwise has no effect outside the group.
  awk -v nice="$(nice)" 'BEGIN { printf "%d\n", 6 * 1024 / 1.25 ^ nice }' >"/sys/fs/cgroup/cpu/kvd-node-$$/cpu.shares"
}

[ $# -gt 0 ] || fail "usage: tests/chart/node.sh COMMAND..."
[ "$(id -u)" = 0 ] || fail "a Kubernetes node requires root"
mkdir -p "$home"
exec 9>"$home/lock"
flock 9 # one node at a time
install_programs
why=$(tests/chart/machine.sh) || fail "$why"
make_pause_image

state=$home/state
clean() {
  remove_groups
  rm -rf "$state"
}
clean
trap clean EXIT
mkdir -p "$state"
make_groups
# The node stops when this script exits or is killed.
export KVD_NODE_GROUP=kvd-node-$$ KVD_NODE_HOME=$home KVD_NODE_FILES=$PWD/tests/chart/node KVD_NODE_KVD=$PWD/bin/kvd
code=0
setpriv --pdeathsig KILL bash -c '
  for controller in '"$controllers"'; do echo $$ >/sys/fs/cgroup/$controller/$KVD_NODE_GROUP/cgroup.procs; done
  exec unshare --cgroup --mount --pid --net --uts --ipc --fork --kill-child --mount-proc --propagation private \
    "${KVD_NODE_FIRST:-$KVD_NODE_FILES/first.sh}" "$@"' bash "$@" 9>&- || code=$?
# Wait for the node's last processes to exit.
for _ in $(seq 50); do
  [ -z "$(cat /sys/fs/cgroup/pids/kvd-node-$$/cgroup.procs)" ] && break
  sleep 0.1
done
if [ "$code" != 0 ] && [ -d "$state/log" ]; then
  rm -rf "$home/log" && cp -r "$state/log" "$home/log"
  echo "the logs of the node are in $home/log" >&2
fi
exit "$code"
