// Package certexpiry finds the certificate that determines when a chain or a CA bundle stops
// working.
package certexpiry
