// Package timeutil has sleeps and periodic loops that end with their context, and scales protocol
// timeouts to the configured election timeout.
package timeutil
