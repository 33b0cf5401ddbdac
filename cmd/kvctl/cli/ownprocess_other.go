//go:build !linux

package cli

import "net"

const canIdentifyPeer = false

func ownProcess(net.Conn) bool { return false }
