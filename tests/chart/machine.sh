#!/usr/bin/env bash
# Checks whether the kernel and the user's privileges allow a Kubernetes node on this machine.
# It tries each feature in temporary namespaces, and fails with the reason for the first missing one.
set -euo pipefail

if [ "${1:-}" != inside ]; then
  home=$(cd "$(dirname "$0")/../.." && pwd)/.tools/kubernetes
  mkdir -p "$home"
  dir=$(mktemp -d "$home/machine-XXXXXX")
  trap 'rm -rf "$dir"' EXIT
  why=$(unshare --cgroup --mount --pid --net --uts --ipc --fork --mount-proc --propagation private "$0" inside "$dir" 2>&1) && exit
  echo "${why:-this machine cannot create namespaces}"
  exit 1
fi

dir=$2

# attempt WHAT COMMAND...
attempt() {
  local what=$1 why
  shift
  why=$("$@" 2>&1) || { echo "this machine lacks $what: $why"; exit 1; }
}

mkdir "$dir"/{groups,lower,upper,work,merged}
attempt "tmpfs" mount -t tmpfs tmpfs "$dir/groups"
for controller in cpu cpuacct cpuset memory devices freezer blkio pids none,name=systemd; do
  group=$dir/groups/$controller
  mkdir "$group"
  attempt "control groups of version 1 ($controller)" mount -t cgroup -o "$controller" cgroup "$group"
  attempt "permission to create control groups ($controller)" mkdir "$group/machine-$$"
  rmdir "$group/machine-$$"
done
attempt "overlay mounts in $dir" mount -t overlay -o "lowerdir=$dir/lower,upperdir=$dir/upper,workdir=$dir/work" overlay "$dir/merged"
umount "$dir/merged"
attempt "virtual network devices" ip link add one type veth peer name other
attempt "network bridges" ip link add bridge type bridge
attempt "permission to forward packets" tee /proc/sys/net/ipv4/ip_forward <<<1
for rule in "POSTROUTING -m comment --comment x -j MASQUERADE" "PREROUTING -m addrtype --dst-type LOCAL -j MARK --set-xmark 1" \
  "PREROUTING -p tcp -m statistic --mode random --probability 0.5 -j DNAT --to-destination 10.0.0.1:1"; do
  # shellcheck disable=SC2086
  attempt "iptables rules" iptables -w -t nat -A $rule
done
attempt "iptables rules" iptables -w -A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
