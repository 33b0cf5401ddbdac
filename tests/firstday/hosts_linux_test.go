package firstday

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// network simulates an operator's workstation and several hosts at 10.0.0.N. Each has its own Linux
// namespaces, and a bridge in the workstation's namespace connects them, so no packet reaches the
// real machine's network.
type network struct {
	// dir has a directory for each host, named after its address.
	dir, programs string
	workstation   *host
}

// host is a simulated machine, represented by the init process of its Linux namespaces. When that
// process exits, all of the host's processes are killed.
type host struct {
	dir      string
	pid      int
	powerOff func()
}

// standIns maps ssh, scp and systemctl to shell scripts that replace them on the simulated hosts.
// The TLS guide uses these programs to reach a host and to start the service.
var standIns = map[string]string{
	"ssh": `host=$HOSTS/${1#root@}; shift
exec nsenter --target "$(cat "$host/pid")" --net --mount --pid env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin bash -euc "$*"`,
	"scp": `to=${!#}; to=${to#root@}
exec cp "${@:1:$#-1}" "$HOSTS/${to%%:*}${to#*:}"`,
	"systemctl": `cd /var/lib/kvd
case $1 in
enable | start) setpriv --reuid kvd --regid kvd --clear-groups $(cat /etc/exec-start) </dev/null >>/var/lib/journal 2>&1 & echo $! >/var/lib/pid ;;
stop) pid=$(cat /var/lib/pid); kill "$pid"; tail --pid "$pid" --sleep-interval 0.05 --follow /dev/null ;;
restart) systemctl stop; systemctl start ;;
esac`,
}

// newNetwork creates the simulated network and its workstation. It skips the test if this machine
// does not allow creating namespaces.
func newNetwork(t *testing.T, programs string) *network {
	probe := exec.Command("unshare", "--net", "--pid", "--fork", "--mount-proc", "bash", "-ec",
		"type nsenter setpriv; ip link add lan type bridge; ip link add name end1 type veth peer name end2")
	if out, err := probe.CombinedOutput(); err != nil {
		t.Skipf("hosts in namespaces require root, util-linux and iproute2: %v: %s", err, out)
	}
	for name, script := range standIns {
		require.NoError(t, os.WriteFile(filepath.Join(programs, name), []byte("#!/bin/bash\nset -eu\n"+script+"\n"), 0o700))
	}
	require.NoError(t, exec.Command("chmod", "-R", "a+rx", programs).Run()) // for the user kvd
	n := &network{dir: t.TempDir(), programs: programs}
	n.workstation = boot(t, n.dir, "ip link add lan type bridge; ip address add 10.0.0.100/24 dev lan; ip link set lan up")
	return n
}

// boot starts a simulated host by running the shell script setup in new namespaces. The namespaces
// last until powerOff is called or the test process exits.
func boot(t *testing.T, dir, setup string) *host {
	cmd := exec.Command("bash", "-euc", "exec 2>&1; mount --make-rprivate /; ip link set lo up\n"+setup+"\necho booted; read -r _")
	cmd.Dir = dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWPID}
	power, err := cmd.StdinPipe()
	require.NoError(t, err)
	console, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	h := &host{dir: dir, pid: cmd.Process.Pid, powerOff: sync.OnceFunc(func() {
		_ = power.Close()
		_ = cmd.Wait() // the shell's read command fails when its input is closed
	})}
	t.Cleanup(h.powerOff)
	line, _ := bufio.NewReader(console).ReadString('\n')
	require.Equal(t, "booted\n", line)
	return h
}

// terminal opens a shell on the workstation.
func (n *network) terminal(t *testing.T) *shell {
	sh := newShell(t, n.programs, "HOSTS='"+n.dir+"'")
	sh.enter = []string{"nsenter", fmt.Sprint("--target=", n.workstation.pid), "--net"}
	return sh
}

// addHost boots the simulated host 10.0.0.i, with the system user, directories and service command
// line that kvd's Linux package would install.
func (n *network) addHost(t *testing.T, i int) *host {
	unit, err := os.ReadFile("../../packaging/package/kvd.service")
	require.NoError(t, err)
	dir := filepath.Join(n.dir, fmt.Sprint("10.0.0.", i))
	require.NoError(t, os.Mkdir(dir, 0o700))
	h := boot(t, dir, fmt.Sprintf(`umask 022; mkdir -p etc/kvd var/lib/kvd; touch var/lib/journal
printf 'root:x:0:0::/:/bin/sh\nkvd:x:990:990::/:/bin/false\n' >etc/passwd; printf 'root:x:0:\nkvd:x:990:\n' >etc/group
chown 990:990 var/lib/kvd; chmod 700 var/lib/kvd; echo '%s' >etc/exec-start
mount -t proc proc /proc; mount --bind '%s' /usr/local/bin; mount --bind var/lib /var/lib; mount --bind etc /etc`,
		regexp.MustCompile(`ExecStart=/usr/bin/(.*)`).FindSubmatch(unit)[1], n.programs))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "pid"), fmt.Append(nil, h.pid), 0o600))
	n.terminal(t).run(t, fmt.Sprintf(`ip link add to%[1]d type veth peer name eth0 netns %[2]d; ip link set to%[1]d master lan up
ssh root@10.0.0.%[1]d 'ip address add 10.0.0.%[1]d/24 dev eth0; ip link set eth0 up'`, i, h.pid))
	t.Cleanup(func() {
		if journal := h.journal(); t.Failed() {
			t.Logf("the log of 10.0.0.%d ends with:\n%s", i, journal[max(0, len(journal)-6<<10):])
		}
	})
	return h
}

// journal returns the log of the host's service.
func (h *host) journal() string {
	content, _ := os.ReadFile(filepath.Join(h.dir, "var/lib/journal")) // addHost created the file
	return strings.TrimSpace(string(content))
}

// dial connects from the host to an IP address and port.
func (h *host) dial(t *testing.T, address string) (conn net.Conn) {
	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", h.pid))
	require.NoError(t, err)
	defer namespace.Close()
	var dialing sync.WaitGroup
	dialing.Go(func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err == nil {
			conn, err = net.Dial("tcp", address)
		}
	})
	dialing.Wait()
	require.NoError(t, err)
	return conn
}
