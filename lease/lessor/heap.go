package lessor

// dueHeap orders leases by their next expiry or checkpoint.
type dueHeap []*lease

func (a dueHeap) Len() int           { return len(a) }
func (a dueHeap) Less(i, j int) bool { return a[i].dueAt.Before(a[j].dueAt) }
func (a dueHeap) Swap(i, j int) {
	a[i], a[j] = a[j], a[i]
	a[i].heapIndex, a[j].heapIndex = i, j
}

// Push implements heap.Interface.
func (a *dueHeap) Push(x any) {
	l := x.(*lease)
	l.heapIndex = len(*a)
	*a = append(*a, l)
}

// Pop implements heap.Interface.
func (a *dueHeap) Pop() any {
	old := *a
	n := len(old) - 1
	l := old[n]
	l.heapIndex = -1
	old[n] = nil
	*a = old[:n]
	return l
}
