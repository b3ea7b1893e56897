// Package shim is the state machine that owns the process of one VM. A shim starts the VM, reports
// its exit, and suspends or ends it when its lease expires.
//
// # The model
//
// A host may run a VM only while it holds a lease. The head of core/leases.go describes that protocol, and this package keeps
// its invariant 3. The daemon writes the deadline of the lease to a page: a small file in memory. The deadline is a
// CLOCK_BOOTTIME value that only grows. The shim itself may be stopped or starved at the deadline, so a kernel timer
// enforces it:
//
//	lock the VM's directory      a second shim ends here, having touched nothing
//	read the page                D
//	arm the kernel's timer at D  SIGKILL to the shim, running or stopped
//	read the page again          still good, and still before D?
//	fork                         the VM dies with the shim
//
// The shim then polls the page, and moves the timer when the deadline has grown. The VM ends
// whenever its shim does: by PDEATHSIG, and by the end of its PID namespace if it has one. The
// daemon can be killed, restarted and upgraded. The VM runs as long as some daemon extends the page
// in time.
//
// Without an extension, the timer kills the VM at D. But if [Start] allows a suspension, the shim freezes the VM
// shortly before D, and then turns the timer off. If the page of the same epoch is extended later, the shim sets the timer,
// and then thaws the VM.
//
// A daemon changes the lease of a running VM by a rebind, which switches the shim to another page, or to none. A VM
// without a page has no timer.
//
// # The rules
//
// With D the armed deadline (0: none), for every step at time now:
//
//	fork        =>  page = none, or armed at D and now < D
//	arm(D')     =>  D = 0 or now < D; D' read from a good page with now < D'
//	arm(0)      =>  the VM is frozen, or a daemon has asked for no lease
//	thaw        =>  armed at D and now < D; D read from a page of the VM's epoch
//	D # 0 and now >= D  =>  no fork, no arm, no thaw, ever again
//	one fork in a life
//
// [StateMachine] keeps these rules. The package uses no clock, files or processes, so the simulator runs the same
// code. Each effect is an [Output], and each result comes back as an [Input].
//
// # Assumptions
//
// docs/dev/architecture.md#never-two-instances lists the assumptions about clocks, kills and cgroups. The shim adds these:
//
//   - The kernel may close the shim's files before it sends PDEATHSIG, so closing them must not wait for a disk.
//   - The page and the directory are written by the daemon's user only.
//   - The program given is the VM: it does not become setuid or gain file
//     capabilities on exec, which would clear PDEATHSIG. A program that forks
//     must be held by a PID namespace.
//
// # Files
//
// instance.go identifies VMs and hosts. page.go has the layout of the lease page. start.go and
// exit.go have the files at the start and end of a VM. machine.go is the state machine, with its phases in
// starting.go, running.go and suspend.go. message.go is the protocol between daemon and shim.
package shim
