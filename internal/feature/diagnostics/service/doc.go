// Package service declares the API that shows how a cluster is used: the key tree, space usage,
// hot keys, request rates, slow requests, watches and leases. It limits the size of every response.
//
// [NewDebug] serves profiles, request traces and the log level over HTTP. These concern the whole
// process, so a tenant must never serve them.
package service
