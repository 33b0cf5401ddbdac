// Package health groups the code that evaluates and reports the health of a cluster. Package
// feature describes the subpackages.
//
// It reports the verdicts of server/safety, which also guards shutdowns and member removals.
package health
