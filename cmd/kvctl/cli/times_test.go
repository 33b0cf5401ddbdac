package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

func TestReadTimeParsesAbsoluteAndRelativeTimes(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	// Daylight saving time ended in the night before this time, so 02:30 occurred twice.
	now := time.Date(2026, 10, 25, 14, 0, 0, 0, berlin)
	for text, want := range map[string]string{
		"13:59":                     "2026-10-25 13:59:00 CET",
		"14:01":                     "2026-10-24 14:01:00 CEST",
		"13:59:58":                  "2026-10-25 13:59:58 CET",
		"yesterday":                 "2026-10-24 14:00:00 CEST",
		"yesterday 13:59":           "2026-10-24 13:59:00 CEST",
		"10m":                       "2026-10-25 13:50:00 CET",
		"1h30m ago":                 "2026-10-25 12:30:00 CET",
		"2026-10-01 08:00":          "2026-10-01 08:00:00 CEST",
		"2026-10-01T08:00:01":       "2026-10-01 08:00:01 CEST",
		"2026-10-01":                "2026-10-01 00:00:00 CEST",
		"2026-10-25T12:00:00Z":      "2026-10-25 13:00:00 CET",
		"02:30":                     "2026-10-25 02:30:00 CEST, 2026-10-25 02:30:00 CET",
		"2026-03-29 02:30":          "2026-03-29 02:30:00 does not exist in this time zone",
		"2026-10-25 14:01":          "2026-10-25 14:01:00 CET is in the future",
		"2027-01-01T00:00:00+01:00": "2027-01-01 00:00:00 CET is in the future",
		"-5m":                       `"-5m" is not a valid time`,
		"":                          `"" is not a valid time`,
		"1d":                        "2026-10-24 15:00:00 CEST",
		"1d2h":                      "2026-10-24 13:00:00 CEST",
		"10 minutes ago":            "2026-10-25 13:50:00 CET",
		"1 hour 5 min ago":          "2026-10-25 12:55:00 CET",
		"2 months ago":              "is not a valid time",
		"99999999999d":              "is not a valid time",
		"2026-10-25 02:30:00 CEST":  "2026-10-25 02:30:00 CEST",
		"2026-10-25 02:30:00 CET":   "2026-10-25 02:30:00 CET",
		"2026-10-25 12:00:00 UTC":   "2026-10-25 13:00:00 CET",
		"2026-10-25 12:00:00 +0545": "2026-10-25 07:15:00 CET",
		"2026-10-25 02:00:00 EST":   "EST is not this machine's time zone",
		"noon":                      `"noon" is not a valid time`,
		"25:00":                     `"25:00" is not a valid time`,
	} {
		times, err := ParseTimeCandidates(text, now)
		var got []string
		for _, one := range times {
			got = append(got, output.FormatTime(one))
		}
		if err != nil {
			require.Contains(t, err.Error(), want, text)
			continue
		}
		require.Equal(t, want, strings.Join(got, ", "), text)
	}
}
