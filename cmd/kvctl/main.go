package main

import (
	"os"

	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/exitcode"
)

func main() {
	err := newRoot().Execute()
	cli.PrintAdvice(os.Stderr, err)
	os.Exit(exitcode.ExitCodeOf(err))
}
