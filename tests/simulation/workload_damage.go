package simulation

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/history"
)

// accident is a way to corrupt a replica's store. It applies the function do to each of the store's
// files that match pattern.
type accident struct {
	pattern string
	do      func(path string) error
	// running is set if the files are corrupted while the member runs.
	running bool
	// latent is set if the corruption may go undetected, because the member may never read the
	// damaged bytes.
	latent bool
}

var accidents = []accident{
	{pattern: "*/*.sst", do: flipBytes(0.5), latent: true},
	{pattern: "*/*.sst", do: flipBytes(0.02), latent: true},
	{pattern: "*/*.sst", do: cutInHalf},
	{pattern: "*/*.blob", do: flipBytes(0.5), latent: true},
	{pattern: "*/*.blob", do: cutInHalf},
	{pattern: "*/*.blob", do: os.Remove},
	{pattern: "*/MANIFEST-*", do: flipBytes(0.02), latent: true},
	{pattern: "*/marker.manifest.*", do: os.Remove},
	{pattern: "*", do: os.RemoveAll, latent: true},
	{pattern: "*/*.sst", do: os.Remove, running: true, latent: true},
	{pattern: "", do: moveAway, running: true},
}

// flipBytes returns a function that corrupts every 64th byte in the given leading fraction of a
// file.
func flipBytes(part float64) func(string) error {
	return rewrite(func(b []byte) []byte {
		for i := 16; i < len(b) && i <= 16+int(part*float64(len(b))); i += 64 {
			b[i] ^= 0x55
		}
		return b
	})
}

var cutInHalf = rewrite(func(b []byte) []byte { return b[:len(b)/2] })

// moveAway moves a path to the root of its disk. Unlike a recursive deletion, that is atomic.
func moveAway(path string) error {
	root, _, _ := strings.Cut(path, "/data/")
	return os.Rename(path, root+"/moved-"+filepath.Base(path))
}

// rewrite returns a function that replaces a file with an edited copy. It does not edit the file in
// place, because other stores may have hard links to it.
func rewrite(edit func([]byte) []byte) func(string) error {
	return func(path string) error {
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return errors.Join(os.Remove(path), os.WriteFile(path, edit(b), 0o600))
	}
}

// damageStores damages one replica at a time. The member must never return wrong data, and the
// replica must be rebuilt.
func damageStores(r *round) {
	for range 2 {
		if !r.toleratesOneFault() {
			return
		}
		shards, _ := r.members[0].shards(callTimeout)
		if len(shards) == 0 {
			r.Fail("a healthy cluster lists no shards")
		}
		shard := pick(r.rng, shards)
		m := r.member(pick(r.rng, shard.Replicas).MemberName)
		if m.cli != nil {
			r.damageStore(m, shard)
		}
	}
	r.toleratesOneFault()
}

func (r *round) damageStore(m *member, shard *kvdpb.ShardInfo) {
	store := fmt.Sprintf("/data/shards/%d-*", shard.Id)
	if r.has(tenantFeature) {
		store = fmt.Sprintf("/data/tenants/*/shards/%d-*", shard.Id)
	}
	running := r.rng.IntN(3) == 0
	if !running {
		m.Stop()
	}
	var a accident
	var files []string
	for _, i := range r.rng.Perm(len(accidents)) {
		if a = accidents[i]; a.running == running {
			if files = m.glob(filepath.Join(store, a.pattern)); len(files) > 0 {
				break
			}
		}
	}
	if len(files) == 0 {
		r.Fail("%s has no files in %s", m.Name, store)
	}
	r.Note("FAULT damage to %s of %s, running %t", files, m.Name, running)
	damaged := m.glob(store)[0]
	if err := m.eachFile(files, a.do); err != nil && !running {
		r.Fail("damaging %s: %v", files, err)
	}
	m.Start()
	rebuilt := func(ctx context.Context) error {
		// Send requests that make the member read the damaged store. They may fail, and the history
		// check verifies any responses.
		c, list := r.newClient(m), allKeys()
		list.Serializable = true
		_, _ = c.Do(ctx, history.Request{Range: list})
		_, _ = c.Do(ctx, putAll(c, anyKeys(c.Rand)))
		_, _ = m.maintenance().HashKV(ctx, &pb.HashKVRequest{})
		now := m.glob(store)
		if (len(now) == 1 && now[0] != damaged) || (len(now) == 0 && r.movedAway(shard, m)) {
			return nil
		}
		return fmt.Errorf("%s has the stores %v", m.Name, now)
	}
	if other := r.member(pick(r.rng, shard.Replicas).MemberName); other != m {
		// Briefly kill another replica's member. With three replicas, the shard then keeps its
		// quorum only if the damaged replica keeps voting.
		other.Kill()
		_ = retry(4*time.Second, rebuilt)
		other.Start()
	}
	// A shard refuses the request while one of its replicas moves.
	for tries := 0; a.latent && tries < 5 && retry(5*time.Second, rebuilt) != nil; tries++ {
		if r.requestRebuild(m, shard.Id) == nil {
			break
		}
	}
	r.until(completionTimeout, "the damaged replica is rebuilt", rebuilt)
	r.checkService()
	r.Counts["damaged stores"]++
}

// movedAway reports whether the member's replica of a shard was replaced by one on another member.
// The scheduler does that after a member has joined.
func (r *round) movedAway(before *kvdpb.ShardInfo, m *member) bool {
	shards, _ := r.members[0].shards(callTimeout)
	for _, s := range shards {
		if s.Id != before.Id {
			continue
		}
		for _, replica := range s.Replicas {
			if replica.MemberName == m.Name {
				return false
			}
		}
		return len(s.Replicas) >= len(before.Replicas)
	}
	return false
}

// requestRebuild requests a rebuild of the member's replica, as an operator would after finding a
// disk error. For a tenant's shard, it sends the request as an administrator of the host cluster.
func (r *round) requestRebuild(m *member, shard uint64) (err error) {
	host, tenant := r.members[0].cli, ""
	if r.has(tenantFeature) {
		host, tenant = r.connect(r.members[0].ClientURL(), ""), tenantName
		defer func() { _ = host.Close() }()
	}
	fleet := tenantclient.New(host.ActiveConnection(), completionTimeout)
	shards, _ := r.members[0].shards(callTimeout)
	for _, s := range shards {
		for _, replica := range s.Replicas {
			if s.Id == shard && replica.MemberName == m.Name {
				// The request also fails if the member has just begun the rebuild itself.
				err = fleet.In(context.Background(), tenant, func(ctx context.Context, conn tenantclient.Conn) error {
					_, err := kvdpb.NewShardAdminClient(conn).Rebuild(ctx, &kvdpb.ShardRebuildRequest{Id: shard, MemberId: replica.MemberId})
					return err
				})
				r.Note("OPERATION rebuild returned %v", err)
			}
		}
	}
	return err
}

// glob returns the paths on the member's disk that match a pattern.
func (m *member) glob(pattern string) (paths []string) {
	_ = m.Exec(func(root string) (err error) {
		paths, err = filepath.Glob(root + pattern)
		for i := range paths {
			paths[i] = strings.TrimPrefix(paths[i], root)
		}
		return err // only for a malformed pattern
	})
	return paths
}

func (m *member) eachFile(paths []string, do func(string) error) error {
	return m.Exec(func(root string) (err error) {
		for _, path := range paths {
			err = errors.Join(err, do(root+path))
		}
		return err
	})
}
