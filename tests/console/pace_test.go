package console

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestMeasureConsolePageTimeAndCPU measures how long each console page takes with 100,000 keys, and
// how much CPU time the members spend on each refresh of an open page. KVD_TEST_PACE sets the
// number of shards. Without that variable the test is skipped, because the measurements need an
// idle machine.
//
//	KVD_TEST_PACE=1000 go test -count=1 -v -run TestMeasureConsolePageTimeAndCPU ./tests/console
func TestMeasureConsolePageTimeAndCPU(t *testing.T) {
	shards, _ := strconv.Atoi(os.Getenv("KVD_TEST_PACE"))
	if shards < 2 {
		t.Skip("KVD_TEST_PACE says how many shards")
	}
	var borders []string
	for i := 1; i < shards; i++ {
		borders = append(borders, fmt.Sprintf("shards/%06d", i))
	}
	c := start(t, nil, "--unsafe-no-fsync", "--initial-split-keys="+strings.Join(borders, ","))
	client := testcluster.Client(t, c)
	require.NoError(t, many(testcluster.Context(t), client, "many/", 100_000))
	browse(t, "pace.mjs", c)
}
