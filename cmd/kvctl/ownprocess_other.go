//go:build !linux

package main

import "net"

const knowsProcesses = false

func ownProcess(net.Conn) bool { return false }
