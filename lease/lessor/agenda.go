package lessor

// agenda is a heap of leases by when to look at them.
type agenda []*lease

func (a agenda) Len() int           { return len(a) }
func (a agenda) Less(i, j int) bool { return a[i].look.Before(a[j].look) }
func (a agenda) Swap(i, j int) {
	a[i], a[j] = a[j], a[i]
	a[i].place, a[j].place = i, j
}

// Push implements heap.Interface.
func (a *agenda) Push(x any) {
	l := x.(*lease)
	l.place = len(*a)
	*a = append(*a, l)
}

// Pop implements heap.Interface.
func (a *agenda) Pop() any {
	old := *a
	n := len(old) - 1
	l := old[n]
	l.place = -1
	old[n] = nil
	*a = old[:n]
	return l
}
