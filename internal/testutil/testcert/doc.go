// Package testcert creates X.509 certificates in memory for unit tests. Only tests may import it.
// The certificates are valid for one hour before and after their creation.
package testcert
