package preflight

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// AuthEnabled reports whether a cluster has authentication enabled. etcd 3.4 has no AuthStatus
// call, so AuthEnabled falls back to logging in with an empty user name. The login's error shows
// whether authentication is enabled.
func AuthEnabled(ctx context.Context, client clientv3.Auth) (bool, error) {
	if now, err := client.AuthStatus(ctx); err == nil {
		return now.Enabled, nil
	}
	switch _, err := client.Authenticate(ctx, "", ""); {
	case errors.Is(err, rpctypes.ErrAuthNotEnabled):
		return false, nil
	case err == nil, errors.Is(err, rpctypes.ErrAuthFailed):
		return true, nil
	default:
		return false, fmt.Errorf("check whether authentication is enabled: %w", err)
	}
}
