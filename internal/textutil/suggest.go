package textutil

import "fmt"

// TenantHeader is the gRPC response header that carries a tenant's name. A tenant sets it in its
// response to a MemberList request.
const TenantHeader = "kvd-tenant"

// CommandTarget is the cluster that a command is meant for: the name of a tenant, or HostCluster. A
// tenant's name is a DNS label, so it needs no quoting.
//
// An operator's shell usually points at the host cluster. A command that is suggested for a tenant
// must therefore name the tenant, or pasting it would change the host cluster.
type CommandTarget string

// HostCluster is the host cluster, or a cluster without tenants.
const HostCluster CommandTarget = ""

// Command returns one kvctl command for the cluster. The caller quotes the arguments for a shell.
func (c CommandTarget) Command(format string, args ...any) string {
	program := "kvctl "
	if c != HostCluster {
		program += "--tenant " + string(c) + " "
	}
	return program + fmt.Sprintf(format, args...)
}

// ContactHostAdministrator is the advice for a problem that a tenant's users cannot fix.
const ContactHostAdministrator = "contact the administrator of the host cluster"

// CheckInodes is the shell command that shows which disk is out of inodes.
const CheckInodes = "df -i"
