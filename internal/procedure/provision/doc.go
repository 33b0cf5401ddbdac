// Package provision makes the tenants of a cluster match their definitions. It compares the two,
// plans steps and applies them, using only the client API. `kvctl tenant apply` and `kvctl backup
// rebuild` share it.
//
// It keeps no progress: after any failure, a new plan has the steps that remain. A tenant that
// fails never stops the others, and no tenant is deleted after a failure.
package provision
