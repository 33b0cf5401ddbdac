package main

import "testing"

func TestLargeStoreBenchmarkOverwritesAKeyInEverySecondPut(t *testing.T) {
	template := objects(maxObjectBytes)[0]
	keys := map[string]bool{}
	var previous []byte
	for put := range 2001 {
		n := objectOfPut(put)
		key, size := appendObjectKey(nil, n)
		keys[string(key)] = true
		if len(keys) != objectCount(put+1) {
			t.Fatalf("%d keys after %d puts, want %d", len(keys), put+1, objectCount(put+1))
		}
		value := appendObjectValue(nil, n, size, template)
		if err := checkObject(key, value); err != nil {
			t.Fatal(err)
		}
		if checkObject(key, value[:size-1]) == nil || put%2 == 0 && checkObject(key, previous) == nil {
			t.Fatalf("a wrong value of %s was accepted", key)
		}
		previous = value
	}
}

func TestLargeStoreReportShowsDashesForSkippedSteps(t *testing.T) {
	got := largeTable([]*largeRun{
		{s: &system{name: "etcd", kind: kindEtcd}, results: []largeResult{{"list, s", 4}, {"save, s", 3}}},
		{s: &system{name: "kvd", kind: kindKvd}, results: []largeResult{{"shards", 8}, {"list, s", 1}}},
	})
	want := `| measurement | etcd | kvd | x etcd |
| --- | ---: | ---: | ---: |
| list, s | 4.00 | 1.00 | 0.25 |
| save, s | 3.00 | - | - |
| shards | - | 8.00 | - |
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
