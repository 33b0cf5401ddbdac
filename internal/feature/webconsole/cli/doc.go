// Package cli implements `kvctl console`, which serves the web console locally and reaches the
// cluster with kvctl's credentials.
package cli
