package etcddir

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// The supported releases are etcd 3.oldestMinor to 3.newestMinor. From 3.membersInDatabase on, the
// database is the record of the members.
const (
	oldestMinor       = 4
	membersInDatabase = 6
	newestMinor       = 7
)

// directory is the state of a member, as etcd would recover it.
type directory struct {
	db  *database
	log *raftLog
	// pending holds the entries that the database lacks.
	pending []entry
	// cluster is the state after the last entry.
	cluster *cluster
	// voters holds the voters of the last committed configuration and of all later ones.
	voters map[uint64]etcdfile.Member
}

func readDirectory(ctx context.Context, p Paths) (*directory, error) {
	db, err := readDatabase(ctx, p.database())
	if err != nil {
		return nil, err
	}
	stores, err := listNumbered(p.snap(), ".snap")
	if err != nil {
		return nil, err
	}
	from := db.ConsistentIndex
	if minorVersion(db.membership.ClusterVersion) < membersInDatabase {
		// The members come from a snapshot and the entries after it. A crash may have kept the
		// newest snapshot from taking effect, so start with the one before.
		from = 0
		if n := len(stores); n > 1 {
			from = min(db.ConsistentIndex, stores[n-2].index)
		}
	}
	d := &directory{db: db, voters: map[uint64]etcdfile.Member{}}
	if d.log, err = readLog(ctx, p.wal(), from, db.ConsistentIndex); err != nil {
		return nil, err
	}
	if s := d.log.snapshot(); s.index > db.ConsistentIndex {
		if d.db, err = readDatabase(ctx, p.receivedDatabase(s.index)); err != nil {
			return nil, fmt.Errorf("the database has a gap: it ends at entry %d, before the snapshot at entry %d: %w",
				db.ConsistentIndex, s.index, err)
		}
	}
	if d.pending, err = d.log.after(d.db.ConsistentIndex); err != nil {
		return nil, err
	}
	// etcd applies entries while it writes them, so the database can be ahead of the log. But a
	// record in the middle of the log that looks like its end has the same effect.
	if d.db.ConsistentIndex > d.log.last().index {
		if err := d.log.checkEnd(); err != nil {
			return nil, err
		}
	}
	if err := d.log.findHole(); err != nil {
		return nil, err
	}
	if err := d.followCluster(stores); err != nil {
		return nil, err
	}
	// A new cluster has no version, or 3.0, until all its members have started.
	if minor := minorVersion(d.cluster.version); d.cluster.version != "" && minor != 0 && (minor < oldestMinor || minor > newestMinor) {
		return nil, fmt.Errorf("%w: the cluster has version %q, and kvd converts etcd 3.%d to 3.%d: upgrade etcd or kvd, or use kvctl migrate",
			errUnsupported, d.cluster.version, oldestMinor, newestMinor)
	}
	return d, nil
}

// followCluster computes d.cluster and d.voters. stores lists the snapshots of the v2 store.
func (d *directory) followCluster(stores []numberedFile) error {
	d.cluster = newCluster(d.db)
	from, err := d.loadMembers(stores)
	if err != nil {
		return err
	}
	entries, err := d.log.after(from)
	if err != nil {
		return err
	}
	committed := max(d.log.commit, d.db.ConsistentIndex)
	for i := range entries {
		e := &entries[i]
		if e.index <= d.db.ConsistentIndex {
			e.request = nil // a database from the leader already has its alarms
			if e.change != nil && d.cluster.exceedsLearners(e.change, d.db.membership) {
				continue
			}
		}
		if e.change != nil && e.index > committed {
			d.addVoters()
		}
		if err := d.cluster.apply(e); err != nil {
			return fmt.Errorf("entry %d of the WAL is corrupt: %w", e.index, err)
		}
	}
	d.addVoters()
	// etcd 3.4 records neither a commit index nor a consistent index for a removal. A restored
	// database can list current members as removed, so the log must agree.
	for _, id := range d.db.membership.Removed {
		if d.cluster.removed[id] {
			delete(d.voters, id)
		}
	}
	return nil
}

// loadMembers loads the members from where etcd keeps them, and returns their log index.
func (d *directory) loadMembers(stores []numberedFile) (uint64, error) {
	if minorVersion(d.cluster.version) < membersInDatabase {
		for _, s := range slices.Backward(stores) {
			if s.index <= d.log.commit && slices.Contains(d.log.snapshots, position{s.order, s.index}) {
				if err := d.cluster.loadV2(s.path); err != nil {
					return 0, fmt.Errorf("read %s: %w", s.path, err)
				}
				return s.index, nil
			}
		}
		if d.cluster.version != "" || d.log.snapshot().index == 0 {
			return 0, nil
		}
	}
	d.cluster.loadMembers(d.db.membership)
	return d.db.ConsistentIndex, nil
}

func (d *directory) addVoters() {
	for id, m := range d.cluster.members {
		if !m.IsLearner {
			d.voters[id] = m
		}
	}
}

// database is what a database file holds apart from keys and leases.
type database struct {
	path string
	size int64
	*etcdfile.Contents
	membership *etcdfile.Membership
}

func readDatabase(ctx context.Context, path string) (*database, error) {
	r, err := etcdfile.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }() // ignore the error: the file was only read
	db := &database{path: path, size: r.Size()}
	if db.Contents, err = r.Contents(ctx); err == nil {
		db.membership, err = r.Membership(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return db, nil
}

// visitor receives the rows and leases of a database.
type visitor interface {
	row(etcdfile.Revision, *etcdfile.KeyValue) error
	lease(etcdfile.Lease) error
}

// validateRows checks the keys and leases of a database file, and passes them to the visitors.
func validateRows(ctx context.Context, path string, visitors ...visitor) error {
	r, err := etcdfile.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }() // ignore the error: the file was only read
	err = r.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) (err error) {
		for _, v := range visitors {
			err = cmp.Or(err, v.row(rev, kv))
		}
		return err
	})
	if err == nil {
		err = r.Leases(ctx, func(l etcdfile.Lease) (err error) {
			for _, v := range visitors {
				err = cmp.Or(err, v.lease(l))
			}
			return err
		})
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// Paths locates the files of one etcd member.
type Paths struct {
	// Member is the directory that etcd names "member".
	Member string
	// WAL is the directory of the WAL files. If it is empty, they are in Member.
	WAL string
}

func (p Paths) wal() string      { return cmp.Or(p.WAL, filepath.Join(p.Member, "wal")) }
func (p Paths) snap() string     { return filepath.Join(p.Member, "snap") }
func (p Paths) database() string { return p.Database("db") }

// Database returns the path of the database file with the given name.
func (p Paths) Database(name string) string { return filepath.Join(p.snap(), name) }

// receivedDatabase is where a member stores the leader's database at a log index.
func (p Paths) receivedDatabase(index uint64) string {
	return p.Database(fmt.Sprintf("%016x.snap.db", index))
}

// numberedFile is a file whose name consists of two numbers. For a WAL file, they are its sequence
// number and the index at which the log continued when it was created. For a snapshot of the v2
// store, they are its term and index.
type numberedFile struct {
	path         string
	order, index uint64
}

// listNumbered returns the files with an extension in ascending order. Like etcd, it ignores other
// names.
func listNumbered(dir, extension string) ([]numberedFile, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var files []numberedFile
	for _, e := range entries {
		f := numberedFile{path: filepath.Join(dir, e.Name())}
		if _, err := fmt.Sscanf(e.Name(), "%16x-%16x", &f.order, &f.index); err == nil && strings.HasSuffix(e.Name(), extension) {
			files = append(files, f)
		}
	}
	return files, nil
}

// listSegments returns the WAL files, of which there is at least one.
func listSegments(dir string) ([]numberedFile, error) {
	segments, err := listNumbered(dir, ".wal")
	if len(segments) == 0 && (err == nil || os.IsNotExist(err)) {
		return nil, fmt.Errorf("there is no WAL file in %s: set --wal-dir as it was set for etcd", dir)
	}
	return segments, err
}
