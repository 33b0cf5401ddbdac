package archive

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/extsort"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// pageBytes is the approximate size of a page that Past.Page returns. The last key may take the
// page over this size.
const pageBytes = 128 << 10

// Past holds the state of selected keys at a revision, in key order. It is stored in temporary
// files to limit memory use.
type Past struct {
	dir  string
	file *os.File
	r    *bufio.Reader
}

// ReadPast reads from the backup the keys that w selects, as they were at w.Revision. It needs disk
// space in dir for the history of those keys since the base snapshot, and for a copy of the
// snapshot if it has etcd's format and is remote.
func ReadPast(ctx context.Context, w Wanted, dir string) (_ *Past, err error) {
	p := &Past{}
	if p.dir, err = os.MkdirTemp(dir, "kvd-past-"); err != nil {
		return nil, fmt.Errorf("read history from the backup: %w", err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, p.Close())
		}
	}()
	if p.file, err = os.CreateTemp(p.dir, "keys-"); err != nil {
		return nil, err
	}
	_, err = w.read(ctx, p.dir, func(files plan, base *baseReader) error {
		sorter := extsort.New(extsort.Options{Dir: p.dir, Space: diskutil.ScratchDir(p.dir)})
		err := w.sort(ctx, files, base, sorter)
		if err == nil {
			err = p.fill(ctx, sorter)
		}
		return errors.Join(err, sorter.Close())
	})
	return p, err
}

// sort adds the versions of the selected keys, up to w.Revision, to the given sorter.
func (w *Wanted) sort(ctx context.Context, files plan, base *baseReader, into *extsort.Sorter) error {
	add := func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if len(kv.Key) == 0 || !w.has(rev, kv) {
			return nil
		}
		if rev.Tombstone {
			return into.Add(kv.Key, nil)
		}
		value, err := proto.Marshal(&kvdpb.HistoryKey{
			Key: kv.Key, Value: kv.Value, CreateRevision: kv.Create, ModRevision: kv.Mod, Version: kv.Version, Lease: kv.Lease,
		})
		if err != nil {
			return err
		}
		return into.Add(kv.Key, value)
	}
	if err := base.state(ctx, w.Prefix, w.Revision, add); err != nil {
		return err
	}
	logs := slices.DeleteFunc(files.logs, Log.Empty)
	return follow(ctx, w.From, w.Catalog.Timeline, logs, files.base.Revision, w.Revision, listener{row: add})
}

// fill writes the latest version of each key to the file, skipping deleted keys.
func (p *Past) fill(ctx context.Context, sorted *extsort.Sorter) error {
	out := bufio.NewWriter(p.file)
	var key, last []byte
	keep := func() error {
		if len(last) == 0 { // the key's last version is a delete
			return nil
		}
		_, err := out.Write(binary.AppendUvarint(nil, uint64(len(last))))
		if err == nil {
			_, err = out.Write(last)
		}
		return err
	}
	err := sorted.Sort(ctx, func(k, value []byte) error {
		if string(k) != string(key) {
			if err := keep(); err != nil {
				return err
			}
			key = append(key[:0], k...)
		}
		last = append(last[:0], value...)
		return nil
	})
	if err == nil {
		err = keep()
	}
	return errors.Join(err, out.Flush())
}

// Page returns the next page of keys, or no keys at the end. If the parameter "first" is true, Page
// starts from the beginning. The first call must pass true.
func (p *Past) Page(first bool) (keys []*kvdpb.HistoryKey, err error) {
	if first {
		if _, err := p.file.Seek(0, io.SeekStart); err != nil {
			return nil, err
		}
		p.r = bufio.NewReader(p.file)
	}
	for bytes := 0; bytes < pageBytes; {
		k := &kvdpb.HistoryKey{}
		err := protodelim.UnmarshalOptions{MaxSize: -1}.UnmarshalFrom(p.r, k)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("read history from the backup: %w", err)
		}
		keys, bytes = append(keys, k), bytes+len(k.Key)+len(k.Value)
	}
	return keys, nil
}

// Close removes the temporary files.
func (p *Past) Close() error {
	var err error
	if p.file != nil {
		err = p.file.Close()
	}
	return errors.Join(err, os.RemoveAll(p.dir))
}
