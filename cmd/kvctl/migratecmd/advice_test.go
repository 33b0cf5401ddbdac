package migratecmd

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
)

func TestRefusedCutoverSaysHowToContinue(t *testing.T) {
	m := &move{}
	require.Regexp(t, "migrate start` again", m.advise(migrateclient.ErrClients).Error())
	require.ErrorContains(t, m.advise(errors.Join(migrateclient.ErrClosed, migrateclient.ErrClients)), "migrate abort")
}
