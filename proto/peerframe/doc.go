// Package peerframe numbers the frames that members send to each other on the request channel of
// package multiraft/peer, and assigns each frame to the component that handles it.
//
// The first byte of a frame is its kind. The handling package defines the rest of the layout.
// Members of different releases run side by side, so a kind never changes its number or its layout.
// To add a kind, take an unused number from its handler's range, pin the number in the test, and
// send the frame only from the cluster compatibility level that introduces it
// (docs/internals/formats.md).
package peerframe
