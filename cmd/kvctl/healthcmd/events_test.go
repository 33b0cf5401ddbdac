package healthcmd

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestTimeOfDayThatMeansYesterdayIsShownWithItsDate(t *testing.T) {
	now := time.Date(2027, 1, 3, 8, 55, 0, 0, time.Local)
	yesterday := "until " + output.FormatTime(time.Date(2027, 1, 2, 9, 30, 0, 0, time.Local))

	_, err := filters{limit: 1, since: "08:00", until: "09:30"}.request(now)
	require.ErrorContains(t, err, yesterday+" ends before it starts")

	req, err := filters{limit: 1, until: "09:30"}.request(now)
	require.NoError(t, err)
	var out strings.Builder
	require.NoError(t, show(&out, req, &kvdpb.EventListResponse{}))
	require.Contains(t, out.String(), "(no events match)\nThe time range was: "+yesterday+".\n")
}
