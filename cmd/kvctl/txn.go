package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

// newTxnCommand wraps etcdctl's txn so that a txnReader validates and normalizes its input.
func newTxnCommand(global *command.GlobalFlags) *cobra.Command {
	txn := command.NewTxnCommand()
	txn.Long = strings.TrimRight(txn.Long, "\n") + `

The input may be UTF-8 or UTF-16, with any line endings. A missing section is treated as empty.`
	run := txn.Run
	txn.Run = nil
	txn.RunE = func(cmd *cobra.Command, args []string) error {
		cmd.SilenceUsage = true
		if len(args) > 0 {
			return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("txn takes no arguments: it reads the transaction from standard input"))
		}
		interactive, err := cmd.Flags().GetBool("interactive")
		if err != nil {
			return err
		}
		input := newTxnReader(cmd.InOrStdin())
		if interactive {
			if err := cli.PrepareTarget(cmd, global); err != nil {
				return err
			}
			return withInput(func(w io.Writer) {
				// In interactive mode, etcdctl prompts for one line at a time. Exit on an invalid
				// line, as etcdctl does.
				if err := input.copyTo(w); err != nil {
					cobrautl.ExitWithError(cobrautl.ExitInvalidInput, err)
				}
			}, func() { run(cmd, args) })
		}
		var lines strings.Builder
		if err := input.copyTo(&lines); err != nil {
			return cli.WithExitCode(cobrautl.ExitInvalidInput, err)
		}
		if err := input.rest(); err != nil {
			return cli.WithExitCode(cobrautl.ExitInvalidInput, err)
		}
		if err := cli.PrepareTarget(cmd, global); err != nil {
			return err
		}
		return withInput(func(w io.Writer) {
			_, _ = io.WriteString(w, lines.String()) // the write fails if etcdctl has stopped reading
		}, func() { run(cmd, args) })
	}
	return txn
}

// withInput calls run with os.Stdin replaced by a pipe. The function write supplies the pipe's
// content.
func withInput(write func(io.Writer), run func()) error {
	r, w, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("cannot pass on the input: %w", err)
	}
	own := os.Stdin
	os.Stdin = r
	defer func() {
		os.Stdin = own
		_ = r.Close() // the pipe was only read
	}()
	go func() {
		defer w.Close()
		write(w)
	}()
	run()
	return nil
}
