// Package client drives a recovery through the client API of one member, and retries while the
// members restart. It keeps no state, so it may be interrupted at any time.
package client
