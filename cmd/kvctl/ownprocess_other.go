//go:build !linux

package main

import "net"

const canIdentifyPeer = false

func ownProcess(net.Conn) bool { return false }
