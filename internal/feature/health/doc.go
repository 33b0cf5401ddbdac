// Package health groups the code that evaluates and reports the health of a cluster. Package
// feature describes the subpackages.
package health
