// Package hotkeys picks the most frequently accessed (hot) keys in a sample of requests. The heat
// map of key accesses merges keys into ranges in several steps. It picks the hot keys at every
// step, so that no hot key disappears into a range.
package hotkeys
