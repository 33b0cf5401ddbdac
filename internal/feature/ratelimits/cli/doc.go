// Package cli implements `kvctl limit`, which changes rate limits and lists them with their current
// usage.
package cli
