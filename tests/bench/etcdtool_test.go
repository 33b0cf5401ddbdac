package main

import "testing"

func TestRequestRateIsParsedFromEtcdBenchmarkOutput(t *testing.T) {
	for out, want := range map[string]float64{
		"Summary:\n  Requests/sec:\t1200.5\n":                                                   1200.5,
		"Requests/sec:\t100\nRequests/sec:\t50\n":                                               150,
		"Requests/sec:\t100\nError distribution:\n  [3]\ttimed out\n":                           0,
		"Watch creation summary:\nRequests/sec:\t9\nWatch events summary:\nRequests/sec:\t50\n": 50,
		"Usage:": 0,
	} {
		if got, err := parseToolOutput(out); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %v and error %v, want %v", out, got, err, want)
		}
	}
}
