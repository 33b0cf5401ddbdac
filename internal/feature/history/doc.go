// Package history groups the code that reads earlier versions of keys and undoes changes. Package
// feature describes the subpackages.
//
// The store retains the history: see placement/clusterstate/history.go,
// placement/clusterstate/times.go and router/past.go.
package history
