package etcddir

import (
	"context"
	"fmt"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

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

// validateRows checks the keys and leases of a database file.
func validateRows(ctx context.Context, path string) error {
	r, err := etcdfile.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }() // ignore the error: the file was only read
	if err = r.Rows(ctx, func(etcdfile.Revision, *etcdfile.KeyValue) error { return nil }); err == nil {
		err = r.Leases(ctx, func(etcdfile.Lease) error { return nil })
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}
