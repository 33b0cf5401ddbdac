package history

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// sampleKeys is how many keys Verify compares besides those of the undo.
const sampleKeys = 10_000

// ErrOtherHistory means that a copy is not the history of the cluster, or cannot be shown to be.
var ErrOtherHistory = errors.New("the history in --from does not belong to this cluster")

// Verify checks that the copy is the history of this etcd. The cluster ID does not prove that: etcd
// derives it from its flags, and keeps it if it is restored with the same flags. So Verify also
// compares the keys of the undo, and a sample of all keys, at the copy's newest revision.
func (e *Etcd) Verify(ctx context.Context, req Request) error {
	resp, err := e.Txn(ctx, &pb.TxnRequest{})
	if err != nil {
		return err
	}
	switch id, current := resp.Header.GetClusterId(), resp.Header.GetRevision(); {
	case e.Copy.Source != 0 && e.Copy.Source != id:
		return fmt.Errorf("%w: it is that of cluster %x, but the endpoints belong to cluster %x", ErrOtherHistory, e.Copy.Source, id)
	case e.Copy.Newest > current:
		return fmt.Errorf("%w: it ends at revision %d, but the cluster is only at revision %d, as after a restore", ErrOtherHistory, e.Copy.Newest, current)
	}
	equal, err := e.compare(ctx, req, e.Copy.Newest)
	exact := !errors.Is(err, rpctypes.ErrGRPCCompacted)
	if !exact {
		equal, err = e.compare(ctx, req, resp.Header.GetRevision())
	}
	if err == nil && equal == 0 && !(exact && e.Copy.Source != 0) {
		return fmt.Errorf("cannot verify that the history in --from belongs to this cluster: no key that you can read is unchanged since revision %d. "+
			"Use the root role and a standby that is up to date, or restore the backup", e.Copy.Newest)
	}
	return err
}

// compare compares the copy's newest state with etcd's at the same revision or a later one, and
// returns the number of equal keys.
func (e *Etcd) compare(ctx context.Context, req Request, revision int64) (equal int, err error) {
	scan := func(key, end []byte, limit int) error {
		for found, err := range merged(e.Copy.Read(ctx, key, end, e.Copy.Newest), ReaderOf(e.Client)(ctx, key, end, revision)) {
			if err != nil {
				return err
			}
			switch copied, own := found.values[0], found.values[1]; {
			case proto.Equal(copied, own):
				equal++
			case revision > e.Copy.Newest && (own == nil || own.CreateRevision > e.Copy.Newest): // deleted or created since
			case own.GetModRevision() > e.Copy.Newest && own.CreateRevision == copied.GetCreateRevision() && own.Version > copied.Version: // changed since
			default:
				return fmt.Errorf("%w: the key %q differs at revision %d. It is the history of another cluster, or from before a restore",
					ErrOtherHistory, found.key, e.Copy.Newest)
			}
			if limit--; limit == 0 {
				break
			}
		}
		return nil
	}
	// Sample all keys, or else the widest directory around the undo's keys that the user may read.
	key, end := req.Range()
	err = scan([]byte{0}, []byte{0}, sampleKeys)
	for i := 0; i < len(key) && status.Code(err) == codes.PermissionDenied; i++ {
		if key[i] == '/' {
			err = scan(key[:i+1], []byte(clientv3.GetPrefixRangeEnd(string(key[:i+1]))), sampleKeys)
		}
	}
	if err != nil && status.Code(err) != codes.PermissionDenied {
		return 0, err
	}
	err = scan(key, end, -1)
	return equal, err
}
