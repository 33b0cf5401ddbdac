// Package undotest is a test store that keeps every state it has ever had. It is the simple
// reference for what each revision contained, and supports only the transaction features that undo
// uses. Only tests may use it.
package undotest
