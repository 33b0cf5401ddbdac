// Package latchwait lets a request wait for latches, without a goroutine, until its context ends.
//
// A request is used by one goroutine at a time. Once it is queued for a latch, the goroutine that
// releases the latch continues with it, and may finish the request or move it to the next epoch. A
// mutex orders that handover. The goroutine that queues the request keeps the mutex until it has
// stopped using the request. The goroutine that ends the wait takes the mutex first.
package latchwait
