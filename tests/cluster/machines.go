package cluster

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
)

const (
	// isolatedVariable marks the process that Isolate has started.
	isolatedVariable = "KVD_TEST_ISOLATED"
	bridge           = "lan"
	subnet           = "10.9.0."
	machinePeerPort  = "2380"
)

// Isolate runs this program again in new network and mount namespaces, which UseMachines needs. It
// returns that process, or nil if this process is that one. It needs root.
func Isolate() (*exec.Cmd, error) {
	if os.Getenv(isolatedVariable) == fmt.Sprint(os.Getppid()) {
		return nil, errors.Join(syscall.Mount("none", "/run", "tmpfs", 0, ""), run("ip", "link", "set", "lo", "up"),
			run("ip", "link", "add", bridge, "up", "type", "bridge"), run("ip", "addr", "add", subnet+"1/24", "dev", bridge))
	}
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env = append(os.Environ(), fmt.Sprint(isolatedVariable, "=", os.Getpid()))
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	// SIGTERM lets the process thaw a frozen disk, on which members could not even be killed.
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGTERM}
	var err error
	spawn(func() { err = cmd.Start() })
	if err != nil {
		return nil, fmt.Errorf("creating network and mount namespaces, which needs root: %w", err)
	}
	return cmd, nil
}

// Machine is a network namespace on the bridge that Isolate has created. One member runs in it.
type Machine struct{ name string }

// machines counts the machines so far. Each gets a new name and address, because the kernel removes
// namespaces and forgets neighbors only with a delay.
var machines int

// UseMachines gives each member a machine of its own. Call it before the members start, and close
// the machines after they have exited. It needs iproute2, and is not safe for concurrent use.
func (c *Cluster) UseMachines() (all []*Machine, err error) {
	if os.Getenv(isolatedVariable) == "" {
		return nil, errors.New("cluster: machines need the namespaces of Isolate")
	}
	for _, m := range c.Members {
		machines++
		h, ip := &Machine{fmt.Sprint("host", machines)}, fmt.Sprint(subnet, 2+machines%250)
		all = append(all, h)
		for _, args := range []string{
			"netns add " + h.name,
			"link add " + h.name + " up master " + bridge + " type veth peer name eth0 netns " + h.name,
			"-n " + h.name + " addr add " + ip + "/24 dev eth0",
			"-n " + h.name + " link set eth0 up",
			"-n " + h.name + " link set lo up",
			"neigh flush dev " + bridge,
		} {
			if err := run("ip", strings.Fields(args)...); err != nil {
				return all, err
			}
		}
		m.Address = ip + ":2379"
		m.ClientURL, m.PeerURL = c.opts.clientScheme()+"://"+m.Address, c.opts.peerScheme()+"://"+net.JoinHostPort(ip, machinePeerPort)
		m.listenPeer, m.launcher = m.PeerURL, h.enter()
	}
	return all, nil
}

func (h *Machine) enter() []string { return []string{"nsenter", "--net=/run/netns/" + h.name} }

func (h *Machine) output(args ...string) (string, error) {
	command := slices.Concat(h.enter(), args)
	return output(command[0], command[1:]...)
}

// Unplug disconnects the machine from the network. No other machine is notified.
func (h *Machine) Unplug() error { return run("ip", "link", "set", h.name, "nomaster") }

// RejectNewPeers makes all new connections to the machine's peer port time out. Open connections
// keep working. It needs nft.
func (h *Machine) RejectNewPeers() error {
	return h.drop("tcp dport " + machinePeerPort + " tcp flags & (syn | ack) == syn")
}

// DropPeerConnections silently discards the packets of all open connections with other members, as
// a firewall does that has lost its state. New connections work. It needs nft.
func (h *Machine) DropPeerConnections() error {
	out, err := h.output("ss", "-Htn", "state", "established")
	if err != nil {
		return err
	}
	var matches []string
	for line := range strings.Lines(out) {
		fields := strings.Fields(line)
		if len(fields) < 4 {
			continue
		}
		_, local, _ := net.SplitHostPort(fields[2])
		ip, remote, _ := net.SplitHostPort(fields[3])
		if local == machinePeerPort || remote == machinePeerPort {
			matches = append(matches, fmt.Sprintf("ip saddr %s tcp sport %s tcp dport %s", ip, remote, local))
		}
	}
	if len(matches) == 0 {
		return fmt.Errorf("cluster: %s has no peer connection", h.name)
	}
	return h.drop(matches...)
}

// drop discards the packets that match, before they reach the machine. A match for packets from one
// end of a connection also discards the packets to that end.
func (h *Machine) drop(matches ...string) error {
	reverse := strings.NewReplacer("saddr", "daddr", "sport", "dport", "dport", "sport")
	script := "add table ip faults; add chain ip faults received { type filter hook input priority 0; }; " +
		"add chain ip faults sent { type filter hook output priority 0; }"
	for _, match := range matches {
		script += "; add rule ip faults received " + match + " drop; add rule ip faults sent " + reverse.Replace(match) + " drop"
	}
	_, err := h.output("nft", script)
	return err
}

// Close removes the machine.
func (h *Machine) Close() error {
	return errors.Join(run("ip", "link", "del", h.name), run("ip", "netns", "del", h.name))
}

func run(program string, args ...string) error {
	_, err := output(program, args...)
	return err
}

func output(program string, args ...string) (string, error) {
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", program, strings.Join(args, " "), err, out)
	}
	return string(out), nil
}
