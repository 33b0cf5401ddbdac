package cli

import (
	"errors"

	"go.etcd.io/etcd/pkg/v3/cobrautl"
)

// WithExitCode returns an error that has the text of err and makes kvctl exit with the given code.
func WithExitCode(code int, err error) error { return &codedError{code, err} }

// ExitCodeOf returns the process's exit code for an error.
func ExitCodeOf(err error) int {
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
