package safety

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestMemberNameCannotForgeLinesOfAnError(t *testing.T) {
	v := &clusterstate.View{Members: []*kvdpb.Member{{Id: 0xa1, Name: "m1\nyes"}}}
	require.Equal(t, `m1\nyes`, Name(v, 0xa1))
	require.Equal(t, "a1", Argument(v, 0xa1))
	require.Equal(t, `m1\nyes (a1)`, describeMembers(v))
}
