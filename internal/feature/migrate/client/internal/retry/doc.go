// Package retry retries requests to an etcd-compatible server until the server responds.
//
// It distinguishes errors that a retry may fix from permanent ones, such as a missing permission,
// an invalid request or compacted history. It must only be used for requests that are safe to
// repeat.
package retry
