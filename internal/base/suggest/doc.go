// Package suggest builds the commands that kvd and kvctl suggest.
//
// An operator's shell usually points at the host cluster. A command that is suggested for a tenant
// must therefore name the tenant, or pasting it would change the host cluster.
package suggest
