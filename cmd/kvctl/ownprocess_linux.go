package main

import (
	"net"
	"os"
	"syscall"
)

// canIdentifyPeer is true on platforms where ownProcess can identify a connection's peer.
const canIdentifyPeer = true

// ownProcess reports whether a connection comes from this process. Any local process can connect.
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
