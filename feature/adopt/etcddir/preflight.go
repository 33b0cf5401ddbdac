package etcddir

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/mvcc"
)

// leaseBytes is the disk space of a lease in a store.
const leaseBytes = 128

// preflight predicts whether a store can be built from a directory, and how much disk space that
// takes.
type preflight struct {
	backup.Preflight
	scope *Scope
	// growth bounds the size of the rows that the pending entries add to a store. They add about as
	// much to etcd's database.
	growth int64
}

// Verify returns an error if the files of a stopped member are missing or corrupt.
func Verify(ctx context.Context, p Paths) error {
	_, err := inspect(ctx, p)
	return err
}

func (d *directory) pendingScope() *Scope {
	scope := NewScope()
	for _, e := range d.pending {
		var r pb.InternalRaftRequest
		if e.request != nil && proto.Unmarshal(e.request, &r) == nil { // followCluster reports an error
			scope.Add(&r)
		}
	}
	return scope
}

func (d *directory) newPreflight() *preflight {
	scope := d.pendingScope()
	return &preflight{scope: scope, growth: scope.putBytes}
}

func (p *preflight) row(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	p.AddRow(rev, kv)
	if p.scope.Includes(kv) { // a short request can delete any number of keys
		p.growth += mvcc.ImportedBytes(len(kv.Key), 0, false)
	}
	return nil
}

func (p *preflight) lease(etcdfile.Lease) error {
	p.StoreBytes += leaseBytes
	return nil
}

// report adds the sizes and the obstacles to info.
func (p *preflight) report(info *Info, db *database) {
	info.Bytes, info.StoreBytes = db.size+p.growth, p.StoreBytes+p.growth
	if p.Err != nil {
		info.Obstacles = append(info.Obstacles,
			fmt.Sprintf("kvd cannot import etcd's history: %v: write that key again, and compact etcd at its current revision", p.Err))
	}
	if _, err := backup.AuthState(&db.Auth); err != nil {
		info.Obstacles = append(info.Obstacles, fmt.Sprintf("kvd cannot import etcd's users and roles: %v", err))
	}
}
