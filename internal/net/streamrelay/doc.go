// Package streamrelay relays the bytes of a connection over a stream of messages, in both
// directions.
package streamrelay
