//go:build !linux

package main

import "syscall"

// memberAttributes puts a member into its own process group, so that Ctrl-C reaches only the demo.
func memberAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
