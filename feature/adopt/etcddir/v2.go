package etcddir

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/snap/snappb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// The field numbers of a v2 request, whose message etcd 3.7 no longer declares.
const (
	v2Method     = 2
	v2Path       = 3
	v2Value      = 4
	v2Dir        = 5
	v2PrevValue  = 6
	v2PrevIndex  = 7
	v2PrevExist  = 8
	v2Expiration = 9
	v2Recursive  = 12
	v2Time       = 15
)

// The paths in the v2 store.
const (
	v2Members = "/0/members/"
	v2Removed = "/0/removed_members/"
	v2Version = "/0/version"
	v2Keys    = "/1/"
)

// v2MinExpiry is the time before which etcd takes an expiry time to mean that a key has no TTL.
var v2MinExpiry = time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC)

// v2Request is a request to the v2 store. etcd 3.4 and 3.5 log such requests even if the v2 API is
// disabled, to record the cluster version and the members' attributes.
type v2Request struct {
	method, path, value         string
	dir, conditional, recursive bool
	expiry, time                int64
}

func parseV2Request(message []byte) (*v2Request, error) {
	r := &v2Request{}
	return r, eachField(message, func(field protowire.Number, value []byte, number uint64) {
		switch field {
		case v2Method:
			r.method = string(value)
		case v2Path:
			r.path = path.Clean(string(value))
		case v2Value:
			r.value = string(value)
		case v2Dir:
			r.dir = number != 0
		case v2PrevValue, v2PrevIndex:
			r.conditional = r.conditional || len(value) > 0 || number != 0
		case v2PrevExist:
			r.conditional = true
		case v2Expiration:
			r.expiry = int64(number)
		case v2Time:
			r.time = int64(number)
		case v2Recursive:
			r.recursive = number != 0
		}
	})
}

// applyV2 applies a v2 request. It does not evaluate conditions or the TTLs of directories, and
// assumes that a key exists when in doubt.
func (c *cluster) applyV2(r *v2Request) error {
	switch {
	case r.method == "SYNC":
		c.v2Now = r.time
	case r.method == "PUT" && !r.dir:
		if !r.conditional {
			delete(c.v2Keys, r.path) // the new TTL replaces the old one
		}
		return c.setV2(r.path, r.value, r.expiry)
	case r.method == "POST":
		return c.setV2(r.path+"/*", r.value, r.expiry)
	case r.method == "DELETE" && !r.conditional:
		delete(c.v2Keys, r.path)
		if r.recursive {
			maps.DeleteFunc(c.v2Keys, func(key string, _ int64) bool { return strings.HasPrefix(key, r.path+"/") })
		}
	}
	return nil
}

// setV2 records one key of the v2 store. expiry is 0 if the key has no TTL.
func (c *cluster) setV2(key, value string, expiry int64) error {
	switch {
	case key == v2Version:
		c.version = value
	case strings.HasPrefix(key, v2Keys):
		c.v2Keys[key] = max(c.v2Keys[key], cmp.Or(expiry, math.MaxInt64))
	case strings.HasPrefix(key, v2Removed):
		id, err := strconv.ParseUint(path.Base(key), 16, 64)
		c.removed[id] = true
		return err
	case strings.HasPrefix(key, v2Members):
		id, err := strconv.ParseUint(path.Base(path.Dir(key)), 16, 64)
		if err != nil {
			return err
		}
		if path.Base(key) == "raftAttributes" {
			m := c.members[id]
			m.ID = id
			c.members[id] = m
		}
		// A removed member may still have published its attributes.
		if m, ok := c.members[id]; ok {
			m.ClientURLs = nil // so that decoding does not overwrite a shared slice
			err = json.Unmarshal([]byte(value), &m)
			c.members[id] = m
		}
		return err
	}
	return nil
}

// v2Node is a key or, if it has a map of children, a directory of the v2 store.
type v2Node struct {
	Path, Value string
	ExpireTime  time.Time
	Children    map[string]v2Node
}

// loadV2 adds the content of a snapshot of the v2 store.
func (c *cluster) loadV2(file string) error {
	content, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var envelope snappb.Snapshot
	if err := proto.Unmarshal(content, &envelope); err != nil {
		return err
	}
	if crc32.Checksum(envelope.Data, crc32.MakeTable(crc32.Castagnoli)) != envelope.GetCrc() {
		return errors.New("checksum mismatch")
	}
	var snapshot raftpb.Snapshot
	if err := proto.Unmarshal(envelope.Data, &snapshot); err != nil {
		return err
	}
	var store struct{ Root v2Node }
	if err := json.Unmarshal(snapshot.Data, &store); err != nil {
		return err
	}
	return c.loadV2Node(store.Root)
}

func (c *cluster) loadV2Node(n v2Node) error {
	if n.Children == nil {
		var expiry int64
		if n.ExpireTime.After(v2MinExpiry) {
			expiry = n.ExpireTime.UnixNano()
		}
		if err := c.setV2(n.Path, n.Value, expiry); err != nil {
			return fmt.Errorf("key %q: %w", n.Path, err)
		}
	}
	// In descending order, a member's raftAttributes, which create it, precede its attributes.
	for _, name := range descending(n.Children) {
		if err := c.loadV2Node(n.Children[name]); err != nil {
			return err
		}
	}
	return nil
}

func descending(nodes map[string]v2Node) []string {
	names := slices.Sorted(maps.Keys(nodes))
	slices.Reverse(names)
	return names
}
