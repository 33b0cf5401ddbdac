// Package service is the feature that shows how a cluster is used: the key tree, space usage,
// hot keys, request rates, slow requests, watches and leases. It limits the size of every response.
package service
