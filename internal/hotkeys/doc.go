// Package hotkeys picks the keys that stand out in a sample of requests. The heat map uses it at
// every step that merges keys into ranges, so that no step hides a hot key.
package hotkeys
