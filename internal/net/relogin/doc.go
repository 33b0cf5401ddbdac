// Package relogin makes an etcd client log in if authentication was enabled after the client
// connected.
//
// Normally, etcd's client logs in again when the server reports that a request has no user. That
// does not work for a client that presents a certificate. The server takes the certificate's name
// as the user, and that user usually has no permissions. The server then reports a permission
// error, which does not trigger a login. The function [UseRelogin] makes the client log in once in that
// case, and retry the request.
package relogin
