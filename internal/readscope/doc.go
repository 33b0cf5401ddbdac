// Package readscope tells a replica which keys a serializable read is about to read. The router
// adds them to the request's context, and the owner waits for acknowledged writes of only those
// keys.
package readscope
