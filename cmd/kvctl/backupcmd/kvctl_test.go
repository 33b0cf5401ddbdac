package backupcmd

import "github.com/kvd-io/kvd/cmd/kvctl/clitest"

// kvctl runs a command line in this process and returns its output and exit code.
func kvctl(args ...string) (stdout, stderr string, code int) {
	return clitest.Run(clitest.NewRoot(NewCommand, NewSnapshotCommand), args...)
}
