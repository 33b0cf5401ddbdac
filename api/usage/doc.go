// Package usage keeps what the clients of one member do: who is busy, which keys are hot, how long
// requests take, and which were slow. Package api writes it down; packages server/insight and
// server/condition read it, and add up what all members say.
//
// It must never keep a value, or make a request wait.
package usage
