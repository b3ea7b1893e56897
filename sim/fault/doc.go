// Package fault has the faults that can be injected into a world, such as partitions, crashes and the
// replacement of a machine.
//
// A [Fault] is a plain value. [String] prints one as (Isolate n2 40s), and [Parse] reads that back. So a
// run can be recorded as a list of steps, and a shrinker can remove any of them. [Failpoint] and [Call]
// make the failure of a single operation, and the operation of a client, such steps too.
//
// An [Injector] draws random faults by the weights of a [Schedule], or follows a script. Most faults
// end after a duration, and [Injector.Heal] ends all of them.
//
// The printed form of a fault enters the trace hash, so renaming a type changes the run of each seed.
//
// # Adding a fault
//
// Declare a struct with the methods inject and draw, and append it to kinds in fault.go.
package fault
