package main

import "testing"

func TestResultTableShowsMedianOfPerRoundRatiosToEtcd(t *testing.T) {
	systems := []*system{{name: "kvd/1", kind: kindKvd}, {name: "etcd", kind: kindEtcd}}
	took := [][]float64{{1, 40, 9}, {2, 10, 3}}
	columns := []column[float64]{
		{"plain", func(v float64) float64 { return v }, false},
		{"compared", func(v float64) float64 { return 10 * v }, true},
	}
	want := `| system | plain | compared | x etcd |
| --- | ---: | ---: | ---: |
| kvd/1 | 9.00 | 90.00 | 3.00 |
| etcd | 3.00 | 30.00 | 1.00 |
`
	if got := table(systems, took, columns); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	want = `| system | plain | compared | x etcd |
| --- | ---: | ---: | ---: |
| kvd/1 | 9.00 | 90.00 | - |
`
	if got := table(systems[:1], took[:1], columns); got != want {
		t.Errorf("without etcd: got\n%swant\n%s", got, want)
	}
}
