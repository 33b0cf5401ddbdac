package source

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestErrorsAreClassifiedAsPermanentOrRetryable(t *testing.T) {
	for _, c := range []struct {
		err  error
		want bool
	}{
		{rpctypes.ErrGRPCPermissionDenied, true},
		{rpctypes.ErrPermissionDenied, true},
		{fmt.Errorf("reading: %w", rpctypes.ErrPermissionDenied), true},
		{rpctypes.ErrGRPCInvalidAuthToken, false},
		{rpctypes.ErrAuthOldRevision, false},
		{rpctypes.ErrGRPCNoLeader, false},
		{rpctypes.ErrGRPCLeaderChanged, false},
		{status.Error(codes.Unimplemented, "what?"), true},
		{context.DeadlineExceeded, false},
		{Final(errors.New("no")), true},
	} {
		require.Equal(t, c.want, Permanent(c.err), "%v", c.err)
	}
	require.True(t, IsError(rpctypes.ErrCompacted, rpctypes.ErrGRPCCompacted))
	require.True(t, IsError(rpctypes.ErrGRPCCompacted, rpctypes.ErrGRPCCompacted))
	require.False(t, IsError(nil, rpctypes.ErrGRPCCompacted))
}

func TestDoRetriesTemporaryErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var told []error
		p := &Retrier{OnTrouble: func(err error) { told = append(told, err) }}
		tries := 0
		require.NoError(t, p.Do(t.Context(), "asking", func(context.Context) error {
			if tries++; tries < 4 {
				return rpctypes.ErrGRPCNoLeader
			}
			return nil
		}))
		require.Len(t, told, 3)
		require.ErrorIs(t, p.Do(t.Context(), "asking", func(context.Context) error { return rpctypes.ErrPermissionDenied }), rpctypes.ErrPermissionDenied)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := p.Do(ctx, "asking", func(context.Context) error { return rpctypes.ErrNoLeader })
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, rpctypes.ErrNoLeader)
		require.Greater(t, len(told), 30)
	})
}
