package migratecmd

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
)

func TestRefusedCutoverSaysHowToContinue(t *testing.T) {
	m := &move{}
	require.Regexp(t, "migrate start` again", m.advise(migrateclient.ErrClients).Error())
	require.ErrorContains(t, m.advise(errors.Join(migrateclient.ErrClosed, migrateclient.ErrClients)), "migrate abort")
}

func TestAbandonNeverSuggestsStoppingAnEtcdThatMayHaveTakenOver(t *testing.T) {
	require.Contains(t, abandonAdvice(fence.State{}, nil), "stop it")
	require.Contains(t, abandonAdvice(fence.State{Sealed: true}, nil), "keep it running")
	require.Contains(t, abandonAdvice(fence.State{}, errors.New("timeout")), "keep it running")
}
