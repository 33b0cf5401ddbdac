package cli

import (
	"fmt"

	"go.etcd.io/etcd/pkg/v3/cobrautl"
)

// MaxLimit is the maximum --limit of the diagnostic commands.
const MaxLimit = 1000

// CheckLimit validates the value of a --limit flag.
func CheckLimit(limit int) error {
	if limit < 1 || limit > MaxLimit {
		return WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--limit is %d: it must be between 1 and %d", limit, MaxLimit))
	}
	return nil
}
