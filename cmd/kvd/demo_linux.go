package main

import "syscall"

// memberAttributes puts a member into its own process group, so that Ctrl-C reaches only the demo,
// and has the kernel stop it when the demo exits.
func memberAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
}
