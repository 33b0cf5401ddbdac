package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/internal/whole/overlay"
)

// The patches quote kvd's code. This test reports an outdated one without building the simulator.
func TestEveryPatchApplies(t *testing.T) {
	all, err := loadMistakes("../../..", overlay.New())
	require.NoError(t, err)
	require.NotEmpty(t, all)
	for _, m := range all {
		assert.NoError(t, m.broken)
	}
}

// The limits name kvd's constants. This test reports a renamed one without building the simulator.
func TestEveryLimitExists(t *testing.T) {
	require.NoError(t, overrideLimits("../../..", overlay.New()))
}
