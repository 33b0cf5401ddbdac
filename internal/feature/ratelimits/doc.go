// Package ratelimits is the feature that lists, sets and removes the rate limits of a cluster.
// Package admission enforces them.
package ratelimits
