package shim

import (
	"github.com/blixard/blixard/vmm/mark"
)

// This file has the life of a started VM: extensions of the page, requests of daemons, and the end of the
// program. suspend.go has the end of the lease.

const sigkill = 9

// The limits of the time between two reads of the page, in ns.
const (
	pollMost  = 1_000_000_000
	pollLeast = 50_000_000
	// pollOverdue applies if a VM should already be frozen.
	pollOverdue = 10_000_000
)

// scheduleRead schedules the next read of the page. Reads become more frequent near the deadline, so that a
// late extension is seen in time.
func (m *StateMachine) scheduleRead(now uint64) []Output {
	if m.Path == "" {
		return nil
	}

	wait := uint64(pollMost)
	if m.Deadline > now {
		remaining := m.Deadline - now
		wait = max(pollLeast, min(pollMost, remaining/3))
	}
	at := now + wait

	// The last read decides whether the VM is frozen, so it must be on time.
	if m.Suspends {
		at = min(at, m.freezeAt(m.Deadline))
	}
	if at <= now {
		at = now + pollOverdue
	}
	return []Output{{Kind: Read, Path: m.Path, At: at}}
}

// followPage moves the timer during a Fork or a Sweep. On a busy host, the timer would otherwise kill each start, or
// a shim that has yet to record its exit.
func (m *StateMachine) followPage(now uint64, in Input) []Output {
	if m.Deadline == 0 {
		return nil
	}
	if in.Kind == Armed {
		return m.handleRearmed(now, in)
	}
	return m.handlePage(now, in)
}

// stepRunning handles an input in the phases Running, Freezing and Suspended. Step has checked that now < D.
func (m *StateMachine) stepRunning(now uint64, in Input) []Output {
	switch in.Kind {
	case Paged:
		switch m.Phase {
		case Running:
			return m.handlePage(now, in)
		case Suspended:
			return m.handleSuspendedPage(now, in)
		}
	case Armed:
		if m.Phase == Suspended {
			return m.handleSuspendedArmed(now, in)
		}
		return m.handleRearmed(now, in)
	case Frozen:
		if m.Phase == Freezing {
			return m.handleFrozen(now, in)
		}
	case Thawed:
		return m.handleThawed(in)
	case Exited:
		return m.handleExited(now)
	case Stopped:
		return m.handleStopped(in)
	case Asked:
		return m.handleRequest(now, in)
	}
	return nil
}

func (m *StateMachine) handleExited(now uint64) []Output {
	m.Phase = Sweeping
	m.Change = nil
	if m.Deadline == 0 {
		return []Output{{Kind: Sweep}}
	}
	return append([]Output{{Kind: Sweep}}, m.scheduleRead(now)...)
}

// handleStopped passes a signal for the shim on to the VM.
func (m *StateMachine) handleStopped(in Input) []Output {
	m.Asked = in.Signal
	m.Terminated = true

	// A frozen VM handles no signal, so a machine that shuts down would wait for it in vain.
	if m.Phase == Suspended {
		m.Asked = sigkill
	}
	return []Output{{Kind: Signal, Signal: m.Asked}}
}

func (m *StateMachine) handleRequest(now uint64, in Input) []Output {
	request := in.Request
	if request.V < ProtocolMin || request.V > ProtocolMax {
		return []Output{m.replyTo(in, ErrorUnknown+": version")}
	}

	switch request.Type {
	case MsgStatus:
		return []Output{m.replyTo(in, "")}
	case MsgKill:
		if request.Signal < 1 || request.Signal > 31 {
			return []Output{m.replyTo(in, ErrorInvalid+": signal must be 1 to 31")}
		}
		m.Asked = request.Signal
		return []Output{{Kind: Signal, Signal: request.Signal}, m.replyTo(in, "")}
	case MsgRebind:
		return m.handleRebind(in)
	}
	return []Output{m.replyTo(in, ErrorUnknown+": type")}
}

// handleRebind begins the switch to another page, or to none. If the timer must move, finishChange replies.
func (m *StateMachine) handleRebind(in Input) []Output {
	request := in.Request
	if m.Change != nil {
		return []Output{m.replyTo(in, ErrorPhase+": the timer is being moved")}
	}
	if request.Page == m.Path {
		return []Output{m.replyTo(in, "")}
	}

	// Another page may belong to a later epoch, in which a suspended VM must not continue.
	if m.Phase != Running {
		mark.Reach("leases: a rebind reaches a suspended instance")
		return []Output{m.replyTo(in, ErrorLapsed+": the VM is suspended")}
	}

	// Without a page there is nothing to read, so the timer is turned off at once.
	if request.Page == "" {
		m.Change = &Change{Host: m.Host, Armed: true, Rebind: true, Conn: in.Conn, ID: request.ID}
		return []Output{{Kind: Arm, Deadline: 0}}
	}

	if !goodPath(request.Page) {
		return []Output{m.replyTo(in, ErrorInvalid+": page must be an absolute path")}
	}
	m.Change = &Change{Path: request.Page, Rebind: true, Conn: in.Conn, ID: request.ID}
	return []Output{{Kind: Read, Path: request.Page}}
}

// handlePage handles a read of the current page, or of the page in a rebind request.
func (m *StateMachine) handlePage(now uint64, in Input) []Output {
	change := m.Change
	rebindAwaitsPage := change != nil && change.Rebind && !change.Armed
	if rebindAwaitsPage && in.Path == change.Path {
		return m.handleRebindPage(now, in)
	}

	// A read that was scheduled before a rebind belongs to a page that no longer applies.
	if in.Path != m.Path || m.Path == "" {
		return nil
	}
	// A second change would replace the pending one, and lose its reply.
	if change != nil {
		return m.scheduleRead(now)
	}
	// Only a valid page of the same epoch extends the lease. Otherwise the timer stays at D.
	isOfOwnEpoch := m.badPage(in) == "" && in.Page.Host == m.Host
	if !isOfOwnEpoch || in.Page.Deadline <= m.Deadline {
		return m.freezeIfDue(now)
	}

	m.Change = &Change{Path: m.Path, Host: m.Host, Lease: m.Lease, Deadline: in.Page.Deadline, Armed: true}
	return []Output{{Kind: Arm, Deadline: in.Page.Deadline}}
}

// handleRebindPage moves the timer to the deadline of the page in a rebind request.
func (m *StateMachine) handleRebindPage(now uint64, in Input) []Output {
	// The lease of another host, boot or older epoch is not a right to run this VM.
	if why := m.badPage(in); why != "" {
		return m.finishChange(now, ErrorPage+": "+why)
	}
	// A past deadline would kill a VM whose lease is valid, and a deadline of 0 would turn the timer off. One that
	// is near could leave no time to freeze the VM.
	earliest := now
	if m.Suspends {
		earliest += FreezeMargin(in.Page.Lease)
	}
	if in.Page.Deadline <= earliest {
		mark.Reach("leases: a rebind names a page that is about to expire")
		return m.finishChange(now, ErrorLapsed+": the page's deadline has passed")
	}

	change := m.Change
	change.Host = in.Page.Host
	change.Lease = in.Page.Lease
	change.Deadline = in.Page.Deadline
	change.Armed = true
	return []Output{{Kind: Arm, Deadline: change.Deadline}}
}

// handleRearmed handles the result of moving the timer.
func (m *StateMachine) handleRearmed(now uint64, in Input) []Output {
	change := m.Change
	if change == nil || !change.Armed {
		return nil
	}
	if in.Err != "" {
		return m.finishChange(now, ErrorTimer+": "+in.Err)
	}
	if in.Deadline != change.Deadline {
		return nil // the result of another Arm
	}

	m.Path = change.Path
	m.Host = change.Host
	m.Lease = change.Lease
	m.Deadline = change.Deadline
	// Step has checked only the old deadline.
	if m.Passed(now) {
		return m.endLapsed(now)
	}
	return m.finishChange(now, "")
}

// finishChange completes a change, replies if a daemon requested it, and schedules the next read.
func (m *StateMachine) finishChange(now uint64, err string) []Output {
	change := m.Change
	m.Change = nil

	var out []Output
	if change.Rebind {
		if err == "" {
			out = append(out, Output{Kind: Publish})
		}
		out = append(out, Output{Kind: Reply, Conn: change.Conn, ID: change.ID, Error: err})
	}
	return append(out, m.scheduleRead(now)...)
}

func (m *StateMachine) handleSwept(now uint64, in Input) []Output {
	m.Status = in.Status
	why := ReasonExited
	switch {
	case m.Suspension.Since != 0 && m.Status.Signal == sigkill:
		why = ReasonSuspended
	case m.Terminated:
		why = ReasonTerminated
	case m.Asked != 0:
		why = ReasonKilled
	case m.Status.Signal != 0:
		why = ReasonSignaled
	}

	m.Phase = Over
	return []Output{
		{Kind: Record, Exit: m.exitReport(now, why, "")},
		{Kind: End, Code: CodeEnded},
	}
}
