// Package cli implements the kvctl commands that show how a cluster is used: tree, space, heat,
// slow, lease status and support-bundle. They never change the cluster's data.
package cli
