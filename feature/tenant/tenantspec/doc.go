// Package tenantspec reads, writes and compares the YAML definitions of tenants that kvctl tenant
// export and kvctl tenant apply use. It also holds the rules for definitions that kvctl and the
// members share.
//
// A field that a definition omits (port, clientCA, limits or settings) is left as it is. Inside
// limits and settings, an omitted key has its default value. Parsing rejects unknown keys and any
// value with more than one plausible meaning.
package tenantspec
