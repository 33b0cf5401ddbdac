// Package protosize estimates the memory of a protobuf message before it is decoded. An empty
// element of a list takes two bytes on the wire and over a hundred in memory, so a limit on the
// encoded size does not bound the decoded size.
package protosize
