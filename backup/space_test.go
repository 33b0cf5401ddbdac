package backup

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/diskutil"
)

func TestLackOfSpareSpaceCountsAsFullDisk(t *testing.T) {
	err := fmt.Errorf("save shard 1: %w", spareSpace(func() int64 { return 1 }).Allow(2))
	require.True(t, diskutil.IsDiskFull(err))
	require.Equal(t, codes.FailedPrecondition, status.Code(err))
}
