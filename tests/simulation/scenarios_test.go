package simulation

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestScenarioNamesAreUnique checks that every scenario's name is unique. It also prints the names
// of the scenarios that CI runs, which tests/simulation/run reads.
func TestScenarioNamesAreUnique(t *testing.T) {
	taken := append(allNames(), hostsScenario)
	for _, c := range scenarios {
		require.NotContains(t, taken, c.name, "ONLY= must select one thing")
		taken = append(taken, c.name)
		if !c.manual {
			fmt.Println("scenario:", c.name)
		}
	}
}
