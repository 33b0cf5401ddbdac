package exitcode

import (
	"errors"

	"go.etcd.io/etcd/pkg/v3/cobrautl"
)

// Wrap returns an error that has the text of err and makes kvctl exit with the given code.
func Wrap(code int, err error) error { return &codedError{code, err} }

// Of returns the process's exit code for an error.
func Of(err error) int {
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
