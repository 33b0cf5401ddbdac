// Package diagnostics groups the code that shows how a cluster is used: its key tree, space, hot
// keys, slow requests, profiles and the support bundle. Package feature describes the subpackages.
package diagnostics
