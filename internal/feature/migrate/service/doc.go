// Package service declares the API through which the migration tools copy another cluster's data
// into a standby cluster, and cut over to it.
package service
