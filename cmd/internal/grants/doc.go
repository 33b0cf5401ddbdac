// Package grants gives a user access to key prefixes, through a role with the user's name. It uses
// only etcd's API. Each function can be repeated, so a second run completes an interrupted one.
package grants
