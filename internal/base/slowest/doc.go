// Package slowest keeps a list of the slowest recent items, such as requests or writes. The list
// covers the current time window and the previous one.
//
// Nearly all items are too fast for the list, and rejecting such an item costs only two
// comparisons. The number of stored items is bounded, and old items expire automatically.
package slowest
