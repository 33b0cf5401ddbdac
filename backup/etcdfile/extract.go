package etcdfile

import (
	"bufio"
	"context"
	"io"
)

// Extract writes a database without a checksum that has the file's buckets and last revision, but
// only the versions of keys that keep selects. With a nil keep, it has no row of a key at all.
func (r *Reader) Extract(ctx context.Context, to io.WriterAt, keep func(*KeyValue) bool) error {
	buffer := bufio.NewWriterSize(io.NewOffsetWriter(to, firstTreePage*pageSize), writeBuffer)
	pages := &pageWriter{to: buffer, next: firstTreePage}
	root := tree{pages: pages}
	for _, b := range r.buckets {
		t := &tree{pages: pages}
		var err error
		if b.name != BucketKey {
			err = r.bucket(ctx, b.name, t.put)
		} else if keep != nil {
			err = r.extractRows(ctx, t, keep)
		}
		if err == nil {
			err = root.putBucket(b.name, t)
		}
		if err != nil {
			return err
		}
	}
	page, err := root.finish()
	if err == nil {
		err = buffer.Flush()
	}
	if err == nil {
		_, err = to.WriteAt(layout{root: page, pages: pages.next}.metaPages(), 0)
	}
	return writeError(err)
}

func (r *Reader) extractRows(ctx context.Context, t *tree, keep func(*KeyValue) bool) error {
	var last, kept Revision
	err := r.Rows(ctx, func(rev Revision, kv *KeyValue) error {
		last = rev
		if !keep(kv) {
			return nil
		}
		kept = rev
		return t.put(AppendRevision(nil, rev), AppendKeyValue(nil, kv))
	})
	if err != nil || kept.Main == last.Main {
		return err
	}
	return t.put(AppendRevision(nil, Revision{Main: last.Main, Tombstone: true}), nil)
}

// OpenExtract opens a database that Extract has made from the file base, and that may have changed
// since. The Reader has all rows of base, followed by the later revisions of the extract.
// Everything else comes from the extract.
func OpenExtract(path, base string) (*Reader, error) {
	r, err := Open(path)
	if err != nil {
		return nil, err
	}
	if r.base, err = Open(base); err != nil {
		_ = r.Close() // the file was only read
		return nil, err
	}
	return r, nil
}
