package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

type cornerFunc func(*cornerRun, context.Context) error

// corner is an operation of the corners benchmark. An operation with prepare runs once per round,
// after prepare. The others are repeated.
type corner struct {
	name         string
	run, prepare cornerFunc
}

// cornerOperations returns the operations in the order in which they run. Reads come first, so that
// all systems hold the same versions.
func cornerOperations() []corner {
	return slices.Concat(readCorners(), maintenanceCorners(), writeCorners(), deleteCorners())
}

func readCorners() []corner {
	sorted := func(target clientv3.SortTarget) cornerFunc {
		return list(10, clientv3.WithLimit(10), clientv3.WithSort(target, clientv3.SortDescend))
	}
	return []corner{
		{name: "get", run: list(1, clientv3.WithRange(""), withKey(cornerPrefix+"00000000"))},
		{name: "range", run: list(0)},
		{name: "range, serializable", run: list(0, clientv3.WithSerializable())},
		{name: "range, past revision", run: func(c *cornerRun, ctx context.Context) error { return list(0, clientv3.WithRev(c.middle))(c, ctx) }},
		{name: "range, first 10", run: list(10, clientv3.WithLimit(10))},
		{name: "range, last 10", run: sorted(clientv3.SortByKey)},
		{name: "range, newest 10", run: sorted(clientv3.SortByModRevision)},
		{name: "range, 10 by value", run: sorted(clientv3.SortByValue)},
		{name: "range, descending", run: list(0, clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend))},
		{name: "range, by create revision", run: list(0, clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))},
		{name: "range, filtered", run: list(-1, clientv3.WithMinModRev(1<<60))},
		{name: "range, keys only", run: list(0, clientv3.WithKeysOnly())},
		{name: "range, count", run: list(-1, clientv3.WithCountOnly())},
		{name: "txn, range", run: readTxn(nil, clientv3.OpGet(cornerPrefix, clientv3.WithPrefix()))},
		{name: "txn, compare versions", run: readTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version(cornerPrefix), ">", 0).WithPrefix()})},
		{name: "txn, compare values", run: readTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Value(cornerPrefix), "!=", "").WithPrefix()})},
		{name: "watch, history", run: replay()},
		{name: "watch, history with prev_kv", run: replay(clientv3.WithPrevKV())},
		{name: "watch, create", run: (*cornerRun).createWatch},
		{name: "lease, time to live with keys", run: func(c *cornerRun, ctx context.Context) error {
			resp, err := c.cli.TimeToLive(ctx, c.lease, clientv3.WithAttachedKeys())
			if err != nil {
				return err
			}
			return expect(len(resp.Keys), c.keys)
		}},
		{name: "lease, list", run: func(c *cornerRun, ctx context.Context) error { return failure(c.cli.Leases(ctx)) }},
		{name: "JSON get", run: post("kv/range", object{"key": []byte(cornerPrefix + "00000000")})},
		{name: "JSON range", run: post("kv/range", allKeys(nil))},
		{name: "JSON range, keys only", run: post("kv/range", allKeys(object{"keys_only": true}))},
		{name: "JSON member list", run: post("cluster/member/list", object{})},
		{name: "JSON status", run: post("maintenance/status", object{})},
		{name: "HTTP health", run: fetch("/health")},
		{name: "HTTP readyz", run: fetch("/readyz")},
		{name: "HTTP metrics", run: fetch("/metrics")},
		{name: "ctl get", run: ctl("get", cornerPrefix+"00000000")},
		{name: "ctl get --prefix", run: ctl("get", "--prefix", cornerPrefix)},
		{name: "ctl get --prefix -w json", run: ctl("get", "--prefix", cornerPrefix, "-w", "json")},
		{name: "ctl member list", run: ctl("member", "list")},
		{name: "ctl endpoint status", run: ctl("endpoint", "status", "--cluster")},
		{name: "ctl endpoint health", run: ctl("endpoint", "health", "--cluster")},
	}
}

func maintenanceCorners() []corner {
	return []corner{
		{name: "status", run: func(c *cornerRun, ctx context.Context) error { return failure(c.cli.Status(ctx, c.endpoint())) }},
		{name: "member list", run: func(c *cornerRun, ctx context.Context) error { return failure(c.cli.MemberList(ctx)) }},
		{name: "alarm list", run: func(c *cornerRun, ctx context.Context) error { return failure(c.cli.AlarmList(ctx)) }},
		{name: "hashkv", run: func(c *cornerRun, ctx context.Context) error { return failure(c.cli.HashKV(ctx, c.endpoint(), 0)) }},
		{name: "hash", run: func(c *cornerRun, ctx context.Context) error {
			return failure(etcdserverpb.NewMaintenanceClient(c.cli.ActiveConnection()).Hash(ctx, &etcdserverpb.HashRequest{}))
		}},
		{name: "ctl snapshot save", run: (*cornerRun).saveSnapshot},
		{name: "ctl snapshot status", prepare: (*cornerRun).needSnapshot, run: func(c *cornerRun, ctx context.Context) error {
			return c.command(ctx, c.s.restoreTool(c.o), "snapshot", "status", c.snapshotFile())
		}},
		{name: "ctl snapshot restore", prepare: (*cornerRun).needSnapshot, run: func(c *cornerRun, ctx context.Context) error {
			return c.command(ctx, c.s.restoreTool(c.o), "snapshot", "restore", c.snapshotFile(), "--data-dir", filepath.Join(c.dir, "restored"))
		}},
	}
}

func writeCorners() []corner {
	return []corner{
		{name: "put with prev_kv", run: func(c *cornerRun, ctx context.Context) error {
			return failure(c.cli.Put(ctx, c.key(c.serial%c.keys), c.value(), clientv3.WithPrevKV(), clientv3.WithLease(c.lease)))
		}},
		{name: "txn, puts", run: func(c *cornerRun, ctx context.Context) error { return failure(c.putBatch(ctx, 0)) }},
		{name: "JSON put", run: func(c *cornerRun, ctx context.Context) error {
			return post("kv/put", object{"key": []byte(c.key(0)), "value": []byte(c.value())})(c, ctx)
		}},
		{name: "ctl put", run: func(c *cornerRun, ctx context.Context) error { return ctl("put", c.key(0), "value")(c, ctx) }},
		{name: "lease, grant and revoke", run: func(c *cornerRun, ctx context.Context) error {
			lease, err := c.cli.Grant(ctx, 60)
			if err != nil {
				return err
			}
			return failure(c.cli.Revoke(ctx, lease.ID))
		}},
		{name: "lock and unlock", run: (*cornerRun).lock},
		{name: "auth, add and delete a user and role", run: func(c *cornerRun, ctx context.Context) error {
			return errors.Join(
				failure(c.cli.RoleAdd(ctx, "role")),
				failure(c.cli.RoleGrantPermission(ctx, "role", "a", "b", clientv3.PermissionType(clientv3.PermRead))),
				failure(c.cli.UserAddWithOptions(ctx, "user", "", &clientv3.UserAddOptions{NoPassword: true})),
				failure(c.cli.UserGrantRole(ctx, "user", "role")), failure(c.cli.UserList(ctx)),
				failure(c.cli.UserDelete(ctx, "user")), failure(c.cli.RoleDelete(ctx, "role")))
		}},
	}
}

func deleteCorners() []corner {
	reload := func(c *cornerRun, ctx context.Context) error { return errors.Join(c.load(ctx, 1), c.s.settle(ctx)) }
	remove := func(opts ...clientv3.OpOption) cornerFunc {
		return func(c *cornerRun, ctx context.Context) error {
			resp, err := c.cli.Delete(ctx, cornerPrefix, append(opts, clientv3.WithPrefix())...)
			if err != nil {
				return err
			}
			return expect(int(resp.Deleted), c.keys)
		}
	}
	return []corner{
		{"delete range", remove(), reload},
		{"delete range with prev_kv", remove(clientv3.WithPrevKV()), reload},
		{"lease, revoke with keys", func(c *cornerRun, ctx context.Context) error { return failure(c.cli.Revoke(ctx, c.lease)) }, reload},
		{"compact, physical", (*cornerRun).compact, reload},
		{"defragment", func(c *cornerRun, ctx context.Context) error { return failure(c.cli.Defragment(ctx, c.endpoint())) }, reload},
	}
}

func failure[T any](_ T, err error) error { return err }

func expect(got, want int) error {
	if got != want {
		return fmt.Errorf("%w: %d keys instead of %d", errWrong, got, want)
	}
	return nil
}

func withKey(key string) clientv3.OpOption {
	return func(op *clientv3.Op) { op.WithKeyBytes([]byte(key)) }
}

// list reads the input. It expects limit keys, all keys if limit is 0, and none if it is negative.
func list(limit int, opts ...clientv3.OpOption) cornerFunc {
	opts = append([]clientv3.OpOption{clientv3.WithRange(clientv3.GetPrefixRangeEnd(cornerPrefix))}, opts...)
	return func(c *cornerRun, ctx context.Context) error {
		resp, err := c.cli.Get(ctx, cornerPrefix, opts...)
		if err != nil {
			return err
		}
		if limit == 0 {
			return expect(len(resp.Kvs), c.keys)
		}
		return expect(len(resp.Kvs), min(max(limit, 0), c.keys))
	}
}

func readTxn(conditions []clientv3.Cmp, ops ...clientv3.Op) cornerFunc {
	return func(c *cornerRun, ctx context.Context) error {
		resp, err := c.cli.Txn(ctx).If(conditions...).Then(ops...).Commit()
		if err == nil && !resp.Succeeded {
			err = fmt.Errorf("%w: the comparison has failed", errWrong)
		}
		return err
	}
}

// replay watches the input from its first write until both versions of each key have arrived.
func replay(opts ...clientv3.OpOption) cornerFunc {
	return func(c *cornerRun, ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		events := 0
		for resp := range c.cli.Watch(ctx, cornerPrefix, append(opts, clientv3.WithPrefix(), clientv3.WithRev(c.first))...) {
			if events += len(resp.Events); events >= 2*c.keys || resp.Err() != nil {
				break
			}
		}
		return expect(events, 2*c.keys)
	}
}

func (c *cornerRun) createWatch(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if resp := <-c.cli.Watch(ctx, cornerPrefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify()); !resp.Created {
		return errors.Join(errors.New("the watch was not created"), resp.Err())
	}
	return nil
}

func (c *cornerRun) lock(ctx context.Context) error {
	session, err := concurrency.NewSession(c.cli, concurrency.WithContext(ctx))
	if err != nil {
		return err
	}
	mutex := concurrency.NewMutex(session, "lock")
	return errors.Join(mutex.Lock(ctx), mutex.Unlock(ctx), session.Close())
}

func (c *cornerRun) compact(ctx context.Context) error {
	resp, err := c.cli.Put(ctx, "compacted", "")
	if err != nil {
		return err
	}
	return failure(c.cli.Compact(ctx, resp.Header.Revision, clientv3.WithCompactPhysical()))
}

func (c *cornerRun) endpoint() string { return c.cli.Endpoints()[0] }

// object is the body of a JSON request.
type object map[string]any

func allKeys(more object) object {
	body := object{"key": []byte(cornerPrefix), "range_end": []byte(clientv3.GetPrefixRangeEnd(cornerPrefix))}
	for name, value := range more {
		body[name] = value
	}
	return body
}

func post(method string, body object) cornerFunc {
	return func(c *cornerRun, ctx context.Context) error {
		text, err := json.Marshal(body)
		if err != nil {
			return err
		}
		return c.request(ctx, http.MethodPost, "/v3/"+method, text)
	}
}

func fetch(path string) cornerFunc {
	return func(c *cornerRun, ctx context.Context) error { return c.request(ctx, http.MethodGet, path, nil) }
}

func (c *cornerRun) request(ctx context.Context, method, path string, body []byte) error {
	req, err := http.NewRequestWithContext(ctx, method, c.endpoint()+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", path, resp.Status)
	}
	return failure(io.Copy(io.Discard, resp.Body))
}

// ctl runs kvctl against kvd, and etcdctl against etcd.
func ctl(args ...string) cornerFunc {
	return func(c *cornerRun, ctx context.Context) error {
		binary := c.o.etcdctl
		if c.s.kind == kindKvd {
			binary = c.o.kvctl
		}
		return c.command(ctx, binary, append([]string{"--endpoints", c.endpoint(), "--command-timeout=5m"}, args...)...)
	}
}

func (c *cornerRun) command(ctx context.Context, binary string, args ...string) error {
	cmd := exec.CommandContext(ctx, binary, args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%w: %s", err, stderr.String())
	}
	c.commands += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return nil
}

func (c *cornerRun) snapshotFile() string { return filepath.Join(c.dir, "snapshot.db") }

func (c *cornerRun) saveSnapshot(ctx context.Context) error {
	return ctl("snapshot", "save", c.snapshotFile())(c, ctx)
}

func (c *cornerRun) needSnapshot(ctx context.Context) error {
	if _, err := os.Stat(c.snapshotFile()); err == nil {
		return nil
	}
	return c.saveSnapshot(ctx)
}
