// Package health connects internal/feature/health/node to a running cluster and its host.
package health
