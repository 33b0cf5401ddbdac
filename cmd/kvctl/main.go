package main

import (
	"errors"
	"os"

	"go.etcd.io/etcd/pkg/v3/cobrautl"
)

func main() {
	err := newRoot().Execute()
	serverAdvice.explain(os.Stderr, err)
	os.Exit(exitCode(err))
}

// exitCode returns the process's exit code for an error. cobra has already printed the error.
func exitCode(err error) int {
	var coded *codedError
	switch {
	case err == nil:
		return cobrautl.ExitSuccess
	case errors.As(err, &coded):
		return coded.code
	default:
		return cobrautl.ExitError
	}
}

// codedError is an error with etcdctl's exit code for its kind of failure.
type codedError struct {
	code int
	err  error
}

func (e *codedError) Error() string { return e.err.Error() }
func (e *codedError) Unwrap() error { return e.err }
