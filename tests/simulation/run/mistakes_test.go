package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/internal/whole/overlay"
)

// The patches that reintroduce known bugs contain lines of kvd's source. This test reports a patch
// that no longer applies, without building the simulator.
func TestEveryKnownBugPatchStillAppliesToTheSource(t *testing.T) {
	all, err := loadMistakes("../../..", overlay.New())
	require.NoError(t, err)
	require.NotEmpty(t, all)
	for _, m := range all {
		assert.NoError(t, m.broken)
	}
}

// The table in limits.go refers to kvd's constants by name. This test reports a constant that was
// renamed or removed, without building the simulator.
func TestEveryConstantThatTheSimulatorOverridesExists(t *testing.T) {
	require.NoError(t, overrideLimits("../../..", overlay.New()))
}
