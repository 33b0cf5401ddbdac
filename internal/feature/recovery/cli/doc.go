// Package cli has the command kvctl recover. It prints the plan and obtains the operator's consent.
// It must never start a recovery without having printed the plan.
package cli
