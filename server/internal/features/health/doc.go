// Package health is the feature that judges a cluster: the status report, the checks of /health and
// /livez, and which members are safe to stop. It only observes, and never changes the cluster.
package health
