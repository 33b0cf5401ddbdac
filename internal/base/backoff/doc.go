// Package backoff computes retry delays that double up to a maximum. It adds no jitter and never
// decides whether to retry: the caller owns the loop.
package backoff
