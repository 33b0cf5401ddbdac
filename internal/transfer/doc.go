// Package transfer tracks the progress of replica copies, for status reports and metrics.
package transfer
