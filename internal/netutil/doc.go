// Package netutil finds free loopback ports for members that have no configured listen address.
//
// A port is not reserved, so another process may take it first. The member then reports the error.
// Tests, which run many members in parallel, reserve their ports with package loopback instead.
//
// # MERGED internal net relogin
//
// Package relogin makes an etcd client log in if authentication was enabled after the client
// connected.
//
// Normally, etcd's client logs in again when the server reports that a request has no user. That
// does not work for a client that presents a certificate. The server takes the certificate's name
// as the user, and that user usually has no permissions. The server then reports a permission
// error, which does not trigger a login. The function [UseRelogin] makes the client log in once in
// that case, and retry the request.
//
// # MERGED internal net streamrelay
//
// Package streamrelay relays the bytes of a connection over a stream of messages, in both
// directions.
package netutil
