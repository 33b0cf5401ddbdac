package api

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/bulk"
	"github.com/kvd-io/kvd/internal/remote"
)

const (
	// A request or a message of a stream is bulk work from bulkMessage bytes, and a response from
	// bulkResponse bytes.
	bulkMessage  = 32 << 10
	bulkResponse = bulk.LargeRead
	// The work for a byte that is written, parsed as JSON or scanned for a snapshot, as a multiple
	// of the work for a byte of a response.
	writeWork = 16
	jsonWork  = 12
	scanWork  = 2
)

// pacing throttles one KV request to the tenant's share of bulk work (package bulk).
type pacing struct {
	bucket *bulk.Bucket
	// done releases the tenant's turn, and written ends a large write. Each is nil until acquired.
	done, written func()
	// began is when a tenant's request began, and large is set once it has been charged.
	began time.Time
	large bool
	// For a request that reads ranges, scanning is set if it got one of the tenant's scan slots,
	// and crowded if all slots were taken.
	scanning, crowded bool
}

func newPacing(bucket *bulk.Bucket) pacing {
	if bucket == nil {
		return pacing{}
	}
	return pacing{bucket: bucket, began: time.Now()}
}

// mustWait reports whether the request has to wait for its turn if it is large.
func (p *pacing) mustWait() bool { return p.done == nil && (p.crowded || p.bucket.Paced()) }

// begin counts the request if it reads ranges.
func (p *pacing) begin(m proto.Message) {
	if p.bucket != nil && bulk.ReadsRanges(m) {
		p.scanning = p.bucket.BeginScan()
		p.crowded = !p.scanning
	}
}

func (p *pacing) awaitTurn(ctx context.Context) (err error) {
	p.done, err = p.bucket.Turn(ctx)
	return pacingError(ctx, err)
}

// pacingError returns the client's error for a wait that ended with err.
func pacingError(ctx context.Context, err error) error {
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return status.FromContextError(ctx.Err()).Err()
	}
	return advised(rpctypes.ErrGRPCRequestTooManyRequests, err.Error())
}

// write waits for the turn of a request if it is large, and charges it.
func (p *pacing) write(ctx context.Context, bytes int) (err error) {
	if p.bucket == nil || bytes < bulkMessage {
		return nil
	}
	if p.written, err = p.bucket.Write(ctx, int64(bytes)); err != nil {
		return pacingError(ctx, err)
	}
	if p.mustWait() {
		if err := p.awaitTurn(ctx); err != nil {
			return err
		}
	}
	p.large = true
	p.bucket.Charge(writeWork * int64(bytes))
	return nil
}

// read charges the work for a response, whether it is sent or not.
func (p *pacing) read(work int64) {
	if work >= bulkResponse {
		p.large = true
		p.bucket.Charge(work)
	}
}

// succeeded reports the latency of a small request, which shows whether bulk work delays it.
func (p *pacing) succeeded(m proto.Message) {
	if p.bucket != nil && !p.large {
		p.bucket.Observe(mayWrite(m), time.Since(p.began))
	}
}

func (p *pacing) end() {
	if p.scanning {
		p.bucket.EndScan()
	}
	if p.done != nil {
		p.done()
	}
	if p.written != nil {
		p.written()
	}
}

// payBulk waits for the tenant's share of bulk work, for work other than unary KV requests.
// Administrators of the host cluster do not wait, so that backups are not delayed.
func payBulk(ctx context.Context, b *bulk.Bucket, work int64) error {
	if remote.IsAdministrator(ctx) {
		return nil
	}
	return status.FromContextError(b.Pay(ctx, work)).Err()
}

// scan paces a call that reads all of the tenant's data. The work is charged by done, so that it
// delays the next call and not this one.
func (b *budget) scan(ctx context.Context) (done func(), err error) {
	if b.bulk == nil || remote.IsAdministrator(ctx) {
		return func() {}, nil
	}
	if err := payBulk(ctx, b.bulk, 0); err != nil {
		return nil, err
	}
	return func() { b.bulk.Charge(scanWork * b.storage().LiveBytes) }, nil
}
