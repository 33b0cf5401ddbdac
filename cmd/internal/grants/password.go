package grants

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/request/remote"
)

// HasPassword reports whether a user has a password. known is false if the server does not say.
func HasPassword(ctx context.Context, client *clientv3.Client, name string) (has, known bool, err error) {
	var header metadata.MD
	_, err = clientv3.RetryAuthClient(client).UserGet(ctx, &pb.AuthUserGetRequest{Name: name}, grpc.Header(&header))
	values := header.Get(remote.HasPasswordHeader)
	return slices.Contains(values, "true"), len(values) > 0, rpctypes.Error(err)
}

// removePassword invalidates a user's password and tokens. The user keeps its roles, so clients
// with its certificate are not interrupted.
func removePassword(ctx context.Context, client *clientv3.Client, name string) error {
	has, known, err := HasPassword(ctx, client, name)
	if err != nil || known && !has {
		return err
	}
	replacement := ""
	if !known {
		// The server may be etcd 3.4, which would accept the empty password at login.
		replacement = rand.Text()
	}
	_, err = client.UserChangePassword(ctx, name, replacement)
	return err
}

func setPassword(ctx context.Context, auth *clientv3.Client, cluster suggest.Cluster, name, password string) error {
	_, err := auth.Authenticate(ctx, name, password)
	if !errors.Is(err, rpctypes.ErrAuthFailed) && !errors.Is(err, rpctypes.ErrAuthNotEnabled) {
		return err
	}
	if _, err := auth.UserChangePassword(ctx, name, password); err != nil {
		return err
	}
	_, err = auth.Authenticate(ctx, name, password)
	ignored := errors.Is(err, rpctypes.ErrAuthFailed)
	if errors.Is(err, rpctypes.ErrAuthNotEnabled) {
		var has, known bool
		has, known, err = HasPassword(ctx, auth, name)
		ignored = known && !has
	}
	if ignored {
		return fmt.Errorf("the user was created without a password, and cannot get one: run %s, and %s",
			cluster.Command("user delete %s", output.ShellWord(name)), cluster.Command("role delete %s", output.ShellWord(name)))
	}
	return err
}
