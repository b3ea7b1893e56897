// Package torture is scripts/torture. The schedule of the faults, the judges, the page of a run and the planted bugs
// start no process. TestTorture in run_test.go runs the real programs, on the harness of package e2e.
//
// # The model
//
//	seed ── Schedule ──► faults ──► real daemons ◄── clients
//	                                     │
//	                        observations from outside
//	                                     ▼
//	                                  Record ── Judge ──► verdicts ──► Summary, WritePage
//
// The seed fixes which fault begins when, how long it lasts, and at which role it aims. The seed does not fix how the
// programs react, so two runs with one seed differ.
//
// A judge is a function of the Record, in a file of its own. A judge that has nothing to examine fails.
// An alarm is a bug in Blixard, until a sentence of the specification shows otherwise.
package torture
