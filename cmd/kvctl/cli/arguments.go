package cli

import (
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/config/backuptarget"
)

// ParseKey parses a key argument. An argument that begins with a double quote is a Go string
// literal. Otherwise it is taken literally, or with Go's escape sequences if escaped is set.
func ParseKey(argument string, escaped bool) ([]byte, error) {
	written := argument
	switch {
	case strings.HasPrefix(written, `"`):
	case escaped:
		written = `"` + written + `"`
	default:
		return checkKey(argument)
	}
	key, err := strconv.Unquote(written)
	if err != nil {
		return nil, fmt.Errorf("%s is not a valid Go string literal", written)
	}
	return checkKey(key)
}

func checkKey(key string) ([]byte, error) {
	if key == "" {
		return nil, errors.New("the key is empty")
	}
	return []byte(key), nil
}

// ParsePrefix parses the optional prefix argument.
func ParsePrefix(args []string) ([]byte, error) {
	if len(args) == 0 || args[0] == "" {
		return nil, nil
	}
	prefix, err := ParseKey(args[0], false)
	if err != nil {
		return nil, WithExitCode(cobrautl.ExitBadArgs, err)
	}
	return prefix, nil
}

// ParseBackupTarget parses a backup URL, or the path of a directory. A relative path with a colon
// must begin with a dot, so that a mistyped URL is not taken for a directory.
func ParseBackupTarget(argument string) (backuptarget.Target, error) {
	if strings.IndexAny(argument, "/.") == 0 || argument != "" && !strings.Contains(argument, ":") {
		directory, err := filepath.Abs(argument)
		if err != nil {
			return backuptarget.Target{}, err
		}
		argument = backuptarget.Target{Directory: directory}.String()
	}
	return backuptarget.Parse(argument)
}

// MaxLimit is the maximum --limit of the diagnostic commands.
const MaxLimit = 1000

// CheckLimit validates the value of a --limit flag.
func CheckLimit(limit int) error {
	if limit < 1 || limit > MaxLimit {
		return WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--limit is %d: it must be between 1 and %d", limit, MaxLimit))
	}
	return nil
}
