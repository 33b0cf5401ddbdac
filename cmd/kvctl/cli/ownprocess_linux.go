package cli

import (
	"net"
	"os"
	"syscall"
)

// canIdentifyPeer is true on platforms where ownProcess can identify a connection's peer.
const canIdentifyPeer = true

// ownProcess reports whether a Unix socket connection comes from this process. The check is needed
// because any local process can connect to the abstract socket that --tenant uses.
func ownProcess(conn net.Conn) (own bool) {
	raw, err := conn.(*net.UnixConn).SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) {
		from, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
		own = err == nil && int(from.Pid) == os.Getpid()
	})
	return own && err == nil
}
