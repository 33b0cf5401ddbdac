// Package tenants tests many etcds in one cluster of real processes: that each is whole, that none
// gets at another, and that they outlive what happens to their hosts.
package tenants
