// Package health evaluates a cluster's health: the status report, the checks of /health and /livez,
// and which members are safe to stop. It only observes, and never changes the cluster. Its API is
// declared in internal/feature/health/service.
package health
