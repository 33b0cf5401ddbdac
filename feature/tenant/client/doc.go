// Package client makes the tenants of a cluster match their definitions. It compares the two,
// plans steps and applies them, using only the client API. `kvctl tenant apply` and `kvctl backup
// rebuild` share it.
//
// The package stores no progress. After any failure, planning again yields the steps that remain. A
// tenant that fails never stops the others, and no tenant is deleted after a failure.
package client
