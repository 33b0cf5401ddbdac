# Sourced by the first process of a node that node.sh creates. It prepares the namespaces, and defines
# the functions that start programs in them.
files=$KVD_NODE_FILES

mount --make-rshared /
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
for controller in cpu cpuacct cpuset memory devices freezer blkio pids; do
  mkdir "/sys/fs/cgroup/$controller"
  mount -t cgroup -o "$controller" cgroup "/sys/fs/cgroup/$controller"
done
mkdir /sys/fs/cgroup/systemd
mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd
for dir in /sys/fs/cgroup/*/; do mkdir "$dir"{node,spare}; done # one for each kubelet
# Otherwise all pods of a node together would get as much CPU time as one kubectl process.
echo 8192 | tee /sys/fs/cgroup/cpu/{node,spare}/cpu.shares >/dev/null
mount -t tmpfs tmpfs /run
# The configuration files in this directory expect all state under /run/node.
mkdir -p /run/lock /run/node
mount --bind "$KVD_NODE_HOME/state" /run/node
mkdir -p /run/node/{log,pods,cni,kernel,volumes} /var/lib/{cni,kubelet}
mount --make-private -t tmpfs tmpfs /var/lib/kubelet # see start_kubelet
mount --bind /run/node/cni /var/lib/cni
mount --bind /run/node/pods /var/log
# The kubelet would change these sysctls for the whole machine, so show it files with the values it wants.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1; do
  file=/run/node/kernel/$(basename "${setting%=*}")
  echo "${setting#*=}" >"$file"
  mount --bind "$file" "/proc/sys/${setting%=*}"
done

hostname node
{ cat /etc/hosts; echo "127.0.0.1 node.kvd.example team-a.kvd.example"; } >/run/node/hosts
mount --bind /run/node/hosts /etc/hosts
ip link set lo up
ip link add node0 type veth peer name node1
ip link set node1 up
ip address add 10.99.0.1/24 dev node0
ip link set node0 up
ip route add default via 10.99.0.254 dev node0 # no such gateway exists, but Service addresses need a route
echo 1 >/proc/sys/net/ipv4/ip_forward

export PATH=$KVD_NODE_HOME/programs/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH

# daemon NAME COMMAND...
daemon() {
  local name=$1
  shift
  "$@" >"/run/node/log/$name.log" 2>&1 </dev/null &
}

# await WHAT COMMAND...: retries the command until it succeeds.
await() {
  local what=$1 deadline=$((SECONDS + 180))
  shift
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "no $what after three minutes" >&2; exit 1; }
    sleep 0.3
  done
}

# container_engine NODE ARCHIVE...: starts containerd, and imports the sandbox image and the archives.
container_engine() {
  local image
  mkdir -p "/run/node/$1"
  sed "s/NODE/$1/g" "$files/containerd.toml" >"/run/node/$1/containerd.toml"
  daemon "$1-containerd" containerd --config "/run/node/$1/containerd.toml"
  await "containerd of $1" ctr -a "/run/$1.sock" version
  for image in "$KVD_NODE_HOME"/images/pause.tar "${@:2}"; do
    ctr -a "/run/$1.sock" -n k8s.io images import "$image" >>"/run/node/log/$1-images.log"
  done
}
