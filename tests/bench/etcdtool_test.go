package main

import "testing"

func TestRequestRateIsParsedFromEtcdBenchmarkOutput(t *testing.T) {
	summary := func(seconds, rate string) string {
		return "Summary:\n  Total:\t" + seconds + " secs.\n  Slowest:\t0.1 secs.\n  Requests/sec:\t" + rate + "\n"
	}
	for _, row := range []struct {
		out  string
		want toolSample
	}{
		{summary("2.0", "1200.5"), toolSample{rate: 1200.5, operations: 2401}},
		{summary("1", "100") + summary("2", "50"), toolSample{rate: 150, operations: 200}},
		{summary("1", "100") + "Error distribution:\n  [3]\ttimed out\n", toolSample{}},
		{"Watch creation summary:\n" + summary("1", "9") + "Watch events summary:\n" + summary("3", "50"), toolSample{rate: 50, operations: 150}},
		{"Usage:", toolSample{}},
	} {
		if got, err := parseToolOutput(row.out); got != row.want || (err != nil) != (row.want.rate == 0) {
			t.Errorf("%q: got %v and error %v, want %v", row.out, got, err, row.want)
		}
	}
}
