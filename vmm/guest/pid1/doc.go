// Package pid1 has the duties of process 1 in a microVM, which blixard-guest and the test guest share.
//
// A guest calls [Mount], parses its command line, and calls [Start]. After that, it configures its
// interfaces, serves the agent's port with [ServeAgent], and ends the machine with [PowerOff] or [Reset].
// Process 1 must never return from main, because the kernel then panics.
package pid1
