package operator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
)

// commandTimeout is the timeout of one command.
const commandTimeout = 90 * time.Second

// desk is the shell environment in which the simulated operator runs commands.
type desk struct {
	// dir is the working directory, and exports are the shell's environment variables.
	dir       string
	exports   []string
	endpoints func() []string
	note      func(format string, args ...any)
}

// newDesk returns a shell environment that works in dir and has kvctl on its PATH.
func newDesk(dir, kvctl string) *desk {
	return &desk{dir: dir, exports: []string{"PATH=" + filepath.Dir(kvctl) + ":" + os.Getenv("PATH"), "HOME=" + dir}}
}

// query runs a command without logging it, and returns its output and exit code.
func (d *desk) query(ctx context.Context, command string) (out string, code int) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", command)
	cmd.Dir = d.dir
	cmd.Env = append([]string{"ETCDCTL_ENDPOINTS=" + strings.Join(d.endpoints(), ",")}, d.exports...)
	// The shell's child processes must exit with it.
	cmd.WaitDelay = time.Second
	said, err := cmd.CombinedOutput()
	var ended *exec.ExitError
	if err != nil && !errors.As(err, &ended) {
		return fmt.Sprintf("%s%v", said, err), -1
	}
	return string(said), cmd.ProcessState.ExitCode()
}

// try runs a command and logs its result.
func (d *desk) try(ctx context.Context, command string) error {
	began := time.Now()
	out, code := d.query(ctx, command)
	d.note("$ %s\n%13s-> %d after %v: %s", command, "", code, time.Since(began).Round(10*time.Millisecond), brief(out))
	if code != 0 {
		return fmt.Errorf("%s: exit code %d: %s", command, code, out)
	}
	return nil
}

// status returns the result of kvctl status, or nil if the status is unknown.
func (d *desk) status(ctx context.Context) (s *kvdpb.StatusResponse, code int, said string) {
	out, code := d.query(ctx, "kvctl status -w json")
	s = &kvdpb.StatusResponse{}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal([]byte(out), s); err != nil {
		return nil, code, brief(out)
	}
	var problems []string
	for _, p := range s.Problems {
		problems = append(problems, p.What)
	}
	return s, code, strings.Join(problems, "; ")
}

// shards returns the result of kvctl shard list.
func (d *desk) shards(ctx context.Context) (all []cluster.Shard, err error) {
	out, code := d.query(ctx, "kvctl shard list -w json")
	if err := json.Unmarshal([]byte(out), &all); err != nil || code != 0 {
		return nil, fmt.Errorf("exit code %d: %s", code, brief(out))
	}
	return all, nil
}

// tenants returns the result of kvctl tenant list, including deleted tenants.
func (d *desk) tenants(ctx context.Context) ([]*kvdpb.TenantStatus, error) {
	out, code := d.query(ctx, "kvctl tenant list --deleted -w json")
	list := &kvdpb.TenantListResponse{}
	if err := protojson.Unmarshal([]byte(out), list); err != nil || code != 0 {
		return nil, fmt.Errorf("exit code %d: %s", code, brief(out))
	}
	return list.Tenants, nil
}

// brief returns the beginning of a command's output on one line, without client log messages.
func brief(out string) string {
	lines := slices.DeleteFunc(strings.Split(out, "\n"), func(line string) bool { return strings.HasPrefix(line, "{\"level\"") })
	out = strings.Join(strings.Fields(strings.Join(lines, " ")), " ")
	if len(out) > 300 {
		return out[:300] + "…"
	}
	return out
}
