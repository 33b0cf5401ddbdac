package logstore

import (
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

// TestFailedWALRotationExitsWithoutPanic fails each step of a switch to a new write-ahead log, in a
// child process. That process must log the error and exit with code 1.
func TestFailedWALRotationExitsWithoutPanic(t *testing.T) {
	const variable = "LOGSTORE_TEST_FAIL"
	onLog := func(op errorfs.Op, kinds ...errorfs.OpKind) bool {
		return strings.HasSuffix(op.Path, ".log") && slices.Contains(kinds, op.Kind)
	}
	steps := map[string]func(errorfs.Op) bool{
		"write":          func(op errorfs.Op) bool { return onLog(op, errorfs.OpFileWrite) },
		"sync":           func(op errorfs.Op) bool { return onLog(op, errorfs.OpFileSync, errorfs.OpFileSyncData) },
		"create":         func(op errorfs.Op) bool { return onLog(op, errorfs.OpCreate, errorfs.OpReuseForWrite) },
		"sync directory": func(op errorfs.Op) bool { return op.Path == "log" && op.Kind == errorfs.OpFileSync },
	}
	if fails := steps[os.Getenv(variable)]; fails != nil {
		var broken atomic.Bool
		disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if broken.Load() && fails(op) {
				return syscall.EIO
			}
			return nil
		}))
		s, err := Open(Options{Dir: "log", FS: disk, Logger: zap.NewExample()})
		require.NoError(t, err)
		require.NoError(t, s.db.Set([]byte{0xff}, nil, nil))
		broken.Store(true)
		require.FailNow(t, "the store continued", "%v", s.db.Flush())
	}
	for step := range steps {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), variable+"="+step)
		out, err := child.CombinedOutput()
		var exit *exec.ExitError
		require.True(t, errors.As(err, &exit) && exit.ExitCode() == 1, "%s: %v: %s", step, err, out)
		require.Regexp(t, `"level":"fatal".*logstore: writing log.*input/output error`, string(out), step)
	}
}
