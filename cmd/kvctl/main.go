package main

import (
	"os"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

func main() {
	err := newRoot().Execute()
	cli.PrintAdvice(os.Stderr, err)
	os.Exit(cli.ExitCodeOf(err))
}
