package preflight

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/feature/migrate/client/source"
)

const (
	// messageOverhead is how much a gRPC message may exceed --max-request-bytes, in etcd and kvd.
	messageOverhead = 512 << 10
	// maxProbeBytes and probeTimeout limit the request that tests the source's size limit.
	maxProbeBytes = 64 << 20
	probeTimeout  = 10 * time.Second
)

// FindOversized looks for source values that are too large for a destination with the given
// --max-request-bytes. Scanning all keys can take minutes, so it scans only if the source accepts
// larger requests than the destination. etcd does not report its limit, so FindOversized tests it
// with a read request that is just too large for the destination.
func (s *Source) FindOversized(ctx context.Context, client *clientv3.Client, maxRequestBytes uint64) error {
	if maxRequestBytes == 0 || maxRequestBytes > maxProbeBytes {
		return nil
	}
	limit := int(maxRequestBytes) + messageOverhead
	probing, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := etcdserverpb.NewKVClient(client.ActiveConnection()).
		Range(probing, &etcdserverpb.RangeRequest{Key: make([]byte, limit), CountOnly: true, Serializable: true})
	if s.LargerRequests = err == nil; !s.LargerRequests {
		return ctx.Err()
	}
	from := source.Open(source.Config{Client: client})
	for after := []byte(nil); ; {
		revision, err := from.Revision(ctx)
		if err != nil {
			return err
		}
		err = from.Keys(ctx, revision, after, func(page []*mvccpb.KeyValue) error {
			for _, kv := range page {
				if size := len(kv.Key) + len(kv.Value); size >= limit {
					s.Oversized = max(s.Oversized, int64(size))
				}
				after = kv.Key
			}
			return nil
		})
		if _, compacted := errors.AsType[*source.CompactedError](err); !compacted {
			return err
		}
	}
}
