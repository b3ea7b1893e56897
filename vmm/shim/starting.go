package shim

import (
	"github.com/blixard/blixard/vmm/mark"
)

// This file has the phases before Running: lock, load, read, arm, check, fork. A failure in any of
// them ends the shim.

func (m *StateMachine) handleLocked(in Input) []Output {
	switch {
	case in.Held:
		m.Phase = Over
		return []Output{{Kind: End, Code: CodeLocked}}
	case in.Err != "":
		m.Phase = Over
		return []Output{{Kind: End, Code: CodeTrouble}}
	}

	m.Phase = Loading
	return []Output{{Kind: Load}}
}

func (m *StateMachine) handleLoaded(now uint64, in Input) []Output {
	m.Instance = in.Start.Instance
	m.Host = in.Start.Host
	m.Suspends = in.Start.Suspends
	if in.Err != "" {
		return m.refuseStart(now, ReasonStart, CodeStart, in.Err)
	}
	if in.Boot != m.Host.Boot {
		return m.refuseStart(now, ReasonStart, CodeStart, "the order to start is for boot "+m.Host.Boot+"; this is "+in.Boot)
	}

	// A VM without a lease needs no timer.
	if in.Start.Page == "" {
		m.Phase = Forking
		return []Output{{Kind: Fork}}
	}

	m.Path = in.Start.Page
	m.Phase = Reading
	return []Output{{Kind: Read, Path: m.Path}}
}

func (m *StateMachine) handleFirstPage(now uint64, in Input) []Output {
	if in.Path != m.Path {
		return nil
	}
	if why := m.badStartPage(in); why != "" {
		return m.refuseStart(now, ReasonPage, CodePage, why)
	}
	if now >= in.Page.Deadline {
		mark.Reach("leases: a shim starts after its deadline")
		return m.refuseStart(now, ReasonLapsed, CodeLapsed, "the page's deadline has passed")
	}

	// The timer is set before the fork, so that a shim that stalls can't start a VM after the deadline.
	m.Lease = in.Page.Lease
	m.Change = &Change{Deadline: in.Page.Deadline}
	m.Phase = Arming
	return []Output{{Kind: Arm, Deadline: in.Page.Deadline}}
}

// handleArmed handles the result of setting the timer. The page is read again, because it may have
// changed before the timer was set.
func (m *StateMachine) handleArmed(now uint64, in Input) []Output {
	if in.Err != "" {
		return m.refuseStart(now, ReasonTimer, CodeTrouble, in.Err)
	}
	if in.Deadline != m.Change.Deadline {
		return nil // the result of another Arm
	}

	m.Deadline = in.Deadline
	m.Change = nil
	// Step has checked the time before this deadline was set.
	if m.Passed(now) {
		return m.endLapsed(now)
	}

	m.Phase = Checking
	return []Output{{Kind: Read, Path: m.Path}}
}

// handleSecondPage handles the second read of the page. Step has checked that now < D. A later poll picks up
// an extension.
func (m *StateMachine) handleSecondPage(now uint64, in Input) []Output {
	if in.Path != m.Path {
		return nil
	}
	if why := m.badStartPage(in); why != "" {
		return m.refuseStart(now, ReasonPage, CodePage, why)
	}

	m.Phase = Forking
	return append([]Output{{Kind: Fork}}, m.scheduleRead(now)...)
}

func (m *StateMachine) handleForked(now uint64, in Input) []Output {
	if in.Err != "" {
		return m.refuseStart(now, ReasonExec, CodeExec, in.Err)
	}

	m.Phase = Running
	m.PID = in.PID
	m.Started = now
	return append([]Output{{Kind: Publish}}, m.scheduleRead(now)...)
}

// badStartPage returns why a page can't start the VM, or "". Unlike badPage, it requires exactly the epoch in start.json.
func (m *StateMachine) badStartPage(in Input) string {
	if why := m.badPage(in); why != "" {
		return why
	}
	if in.Page.Host != m.Host {
		return "the lease page and the order to start have different epochs"
	}
	return ""
}
