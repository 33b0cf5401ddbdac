// Package tenant groups the code that runs and manages tenants, which are isolated clusters on the
// members of a host cluster. Package feature describes the subpackages.
package tenant
