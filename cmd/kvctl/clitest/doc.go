// Package clitest runs kvctl commands inside a test's process, against fake members on the loopback
// interface. Only tests may import it.
package clitest
