package syncutil

// Wake sends on c, which must have a buffer of one, unless a wakeup is already pending.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
