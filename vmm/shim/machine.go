package shim

import (
	"fmt"
)

// Phase is the state of a shim.
type Phase string

const (
	Fresh     Phase = ""
	Locking   Phase = "locking"  // asked for the directory's lock
	Loading   Phase = "loading"  // asked for start.json
	Reading   Phase = "reading"  // asked for the page
	Arming    Phase = "arming"   // asked for the timer
	Checking  Phase = "checking" // armed; asked for the page once more
	Forking   Phase = "forking"  // asked for the VM
	Running   Phase = "running"
	Freezing  Phase = "freezing"  // the lease is about to end; asked to freeze the VM
	Suspended Phase = "suspended" // the VM is frozen
	Sweeping  Phase = "sweeping"  // the program ended; asked to kill what it left
	Over      Phase = "over"
)

// InputKind is the type of an Input.
type InputKind string

const (
	Begin   InputKind = "begin"   // first, once
	Locked  InputKind = "locked"  // failed if Held or Err is set
	Loaded  InputKind = "loaded"  // Start and Boot, or Err
	Paged   InputKind = "paged"   // Path was read: Page, or Err
	Armed   InputKind = "armed"   // the timer is set to Deadline (0: off), or Err: unchanged
	Forked  InputKind = "forked"  // the VM runs as PID, or Err: nothing runs
	Frozen  InputKind = "frozen"  // the VM is frozen, or Err: it runs
	Thawed  InputKind = "thawed"  // the VM runs again, or Err
	Exited  InputKind = "exited"  // the program ended
	Swept   InputKind = "swept"   // all processes of the VM have ended; Status is the program's
	Asked   InputKind = "asked"   // a daemon on Conn made a Request
	Stopped InputKind = "stopped" // the shim itself was sent Signal
)

// Input is one thing that happened.
type Input struct {
	Kind     InputKind `json:"kind"`
	Err      string    `json:"err,omitempty"`
	Held     bool      `json:"held,omitempty"`
	Start    Start     `json:"start,omitzero"`
	Boot     string    `json:"boot,omitempty"` // the running kernel's boot id
	Path     string    `json:"path,omitempty"`
	Page     Page      `json:"page,omitzero"`
	DirGone  bool      `json:"dirGone,omitempty"` // with Paged, while suspended: the VM's directory was deleted
	Deadline uint64    `json:"deadlineNs,omitempty"`
	PID      int       `json:"pid,omitempty"`
	Status   Status    `json:"status,omitzero"`
	Conn     uint64    `json:"conn,omitempty"`
	Request  Request   `json:"request,omitzero"`
	Signal   int       `json:"signal,omitempty"`
}

// OutputKind is the type of an Output.
type OutputKind string

const (
	Lock     OutputKind = "lock"     // take the directory's lock -> Locked
	Load     OutputKind = "load"     // remove the files of the previous shim, read start.json -> Loaded
	Read     OutputKind = "read"     // read the page Path, not before At -> Paged
	Arm      OutputKind = "arm"      // set the kernel's timer to Deadline (0: off) -> Armed
	Fork     OutputKind = "fork"     // start the VM -> Forked, later Exited
	Freeze   OutputKind = "freeze"   // freeze the VM's cgroup -> Frozen
	Thaw     OutputKind = "thaw"     // thaw it -> Thawed
	Publish  OutputKind = "publish"  // write shim.json
	Announce OutputKind = "announce" // tell the connected daemons the state, without a write to the disk
	Signal   OutputKind = "signal"   // send the VM Signal
	Sweep    OutputKind = "sweep"    // kill all that is left of the VM -> Swept
	Record   OutputKind = "record"   // write exit.json durably, tell the daemons
	Reply    OutputKind = "reply"    // answer the Request ID on Conn
	Die      OutputKind = "die"      // SIGKILL the shim: the kernel's timer is overdue
	End      OutputKind = "end"      // exit with Code
)

// Output is an effect. The caller performs all outputs in order, before the next Input. At most one
// delayed Read is pending: a later Read with At replaces it. Fork and Sweep may take longer than a lease, so the
// caller only begins them, and continues to read the page.
type Output struct {
	Kind     OutputKind `json:"kind"`
	Path     string     `json:"path,omitempty"`
	At       uint64     `json:"atNs,omitempty"` // 0: now
	Deadline uint64     `json:"deadlineNs,omitempty"`
	Signal   int        `json:"signal,omitempty"`
	Exit     *Exit      `json:"exit,omitempty"`
	Conn     uint64     `json:"conn,omitempty"`
	ID       uint64     `json:"id,omitempty"`
	Error    string     `json:"error,omitempty"`
	Code     int        `json:"code,omitempty"`
}

// StateMachine is the state of one shim. The zero value is a shim that has done
// nothing yet. All of it can be written out and read back between two steps.
type StateMachine struct {
	Phase      Phase      `json:"phase"`
	Instance   Instance   `json:"instance"`
	Host       Host       `json:"host"` // of the page in effect, or of the start request
	Path       string     `json:"path,omitempty"`
	Lease      uint64     `json:"leaseNs,omitempty"`  // the length of that page's lease
	Suspends   bool       `json:"suspends,omitempty"` // as in Start
	Suspension Suspension `json:"suspension,omitzero"`
	// Deadline is the time of the kernel's timer; 0: off. During a change, it is the old time.
	Deadline   uint64  `json:"deadlineNs,omitempty"`
	Change     *Change `json:"change,omitempty"`
	PID        int     `json:"pid,omitempty"`
	Started    uint64  `json:"startedNs,omitempty"` // CLOCK_BOOTTIME
	Asked      int     `json:"asked,omitempty"`     // the last signal that was requested for the VM
	Terminated bool    // the shim itself has received a signal
	Status     Status  `json:"status,omitzero"`
}

// Change is a pending change of the timer, after an extension of the page or a rebind request.
type Change struct {
	Path     string `json:"path,omitempty"`
	Host     Host   `json:"host,omitzero"`
	Lease    uint64 `json:"leaseNs,omitempty"`
	Deadline uint64 `json:"deadlineNs,omitempty"` // the new time
	Armed    bool   `json:"armed,omitempty"`      // Arm was output
	Rebind   bool   `json:"rebind,omitempty"`     // requested by Conn with ID, which gets a reply
	Conn     uint64 `json:"conn,omitempty"`
	ID       uint64 `json:"id,omitempty"`
}

// Passed reports whether the armed deadline has passed. Once true, it stays true.
func (m *StateMachine) Passed(now uint64) bool { return m.Deadline != 0 && now >= m.Deadline }

// Step handles an input at now (CLOCK_BOOTTIME in ns), and returns the effects. An input of an
// earlier phase is ignored.
func (m *StateMachine) Step(now uint64, in Input) []Output {
	if m.Phase == Over {
		return nil
	}
	if m.Passed(now) {
		return m.endLapsed(now)
	}

	switch m.Phase {
	case Fresh:
		if in.Kind == Begin {
			m.Phase = Locking
			return []Output{{Kind: Lock}}
		}
	case Locking:
		if in.Kind == Locked {
			return m.handleLocked(in)
		}
	case Loading:
		if in.Kind == Loaded {
			return m.handleLoaded(now, in)
		}
	case Reading:
		if in.Kind == Paged {
			return m.handleFirstPage(now, in)
		}
	case Arming:
		if in.Kind == Armed {
			return m.handleArmed(now, in)
		}
	case Checking:
		if in.Kind == Paged {
			return m.handleSecondPage(now, in)
		}
	case Forking:
		if in.Kind == Forked {
			return m.handleForked(now, in)
		}
		if in.Kind == Paged || in.Kind == Armed {
			return m.followPage(now, in)
		}
	case Running, Freezing, Suspended:
		return m.stepRunning(now, in)
	case Sweeping:
		if in.Kind == Swept {
			return m.handleSwept(now, in)
		}
		if in.Kind == Paged || in.Kind == Armed {
			return m.followPage(now, in)
		}
	}

	// A daemon waits for a reply, also in a phase that takes no requests.
	if in.Kind == Asked {
		return []Output{m.replyTo(in, ErrorPhase+": "+string(m.Phase))}
	}
	return nil
}

// endLapsed ends a shim whose deadline has passed. If a VM may exist, the shim kills itself at once and
// records nothing.
func (m *StateMachine) endLapsed(now uint64) []Output {
	if m.Phase == Arming || m.Phase == Checking {
		return m.refuseStart(now, ReasonLapsed, CodeLapsed, "the deadline passed before the VM was started")
	}
	m.Phase = Over
	return []Output{{Kind: Die}}
}

// refuseStart ends a shim whose VM never ran.
func (m *StateMachine) refuseStart(now uint64, why Reason, code int, text string) []Output {
	m.Phase = Over
	return []Output{
		{Kind: Record, Exit: m.exitReport(now, why, text)},
		{Kind: End, Code: code},
	}
}

func (m *StateMachine) exitReport(now uint64, why Reason, text string) *Exit {
	return &Exit{
		Version:  ExitVersion,
		Instance: m.Instance,
		Reason:   why,
		Error:    text,
		Code:     m.Status.Code,
		Signal:   m.Status.Signal,
		Asked:    m.Asked,
		Start:    m.Started,
		End:      now,
	}
}

func (m *StateMachine) replyTo(in Input, err string) Output {
	return Output{Kind: Reply, Conn: in.Conn, ID: in.Request.ID, Error: err}
}

// State returns the state of the shim. The caller adds the details of the processes.
func (m *StateMachine) State() State {
	return State{
		Phase:      m.Phase,
		Instance:   m.Instance,
		Host:       m.Host,
		Page:       m.Path,
		Deadline:   m.Deadline,
		Started:    m.Started,
		Asked:      m.Asked,
		Suspension: m.Suspension,
		VM:         Process{PID: m.PID},
	}
}

// badPage returns why a page can't apply to this shim, or "".
func (m *StateMachine) badPage(in Input) string {
	if in.Err != "" {
		return in.Err
	}
	if !m.Host.covers(in.Page.Host) {
		return fmt.Sprintf("the lease page is for host %s; the shim has %s", describeHost(in.Page.Host), describeHost(m.Host))
	}
	return ""
}

func describeHost(h Host) string {
	return fmt.Sprintf("%s in boot %s, generation %d, epoch %d", h.ID, h.Boot, h.Generation, h.Epoch)
}
