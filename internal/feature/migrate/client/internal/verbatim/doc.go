// Package verbatim handles gRPC messages in their wire format. A proxy can forward such a message
// without decoding it, and a sender that repeats one needs to encode it only once.
package verbatim
