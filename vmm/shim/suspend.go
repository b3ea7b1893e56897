package shim

// This file suspends a VM whose lease is about to end, and continues it under a later lease of the same epoch:
//
//	Running ──► Freeze ──► Frozen ──► Arm(0) ──► Suspended ──► Arm(D') ──► Armed ──► Thaw ──► Running
//
// The timer is off only between Frozen and Arm(D'). So the shim may stall or die between any two steps: either
// the VM is frozen, or the kernel kills it at a deadline.

// Suspension describes the times for which an instance was frozen. Times are CLOCK_BOOTTIME in ns.
type Suspension struct {
	// Since is when the present suspension began, or 0 if the instance is not suspended.
	Since uint64 `json:"sinceNs,omitempty"`
	// The other fields describe the suspensions that have ended.
	Count   uint32 `json:"count,omitempty"`
	Last    uint64 `json:"lastNs,omitempty"`
	Longest uint64 `json:"longestNs,omitempty"`
	Total   uint64 `json:"totalNs,omitempty"`
}

const (
	// maxFreezeMargin limits FreezeMargin for long leases.
	maxFreezeMargin = 2_000_000_000
	// pollSuspended is the time between two reads of the page while the VM is suspended, in ns.
	pollSuspended = 100_000_000
)

// FreezeMargin returns how long before its deadline a VM is frozen, for a lease of the given length. Both are in ns.
// A shim that is delayed for longer is killed by its timer.
func FreezeMargin(lease uint64) uint64 { return min(lease/8, maxFreezeMargin) }

// freezeAt returns when a VM with the given deadline must be frozen.
func (m *StateMachine) freezeAt(deadline uint64) uint64 {
	return deadline - min(deadline, FreezeMargin(m.Lease))
}

// freezeIfDue follows a read of the page that has brought no extension.
func (m *StateMachine) freezeIfDue(now uint64) []Output {
	canFreeze := m.Suspends && m.Phase == Running
	if !canFreeze || now < m.freezeAt(m.Deadline) {
		return m.scheduleRead(now)
	}

	m.Phase = Freezing
	return []Output{{Kind: Freeze}}
}

// handleFrozen handles the result of Freeze. Step has checked that now < D.
func (m *StateMachine) handleFrozen(now uint64, in Input) []Output {
	// The timer stays set, and ends the VM unless an extension or a later Freeze comes first.
	if in.Err != "" {
		m.Phase = Running
		return m.scheduleRead(now)
	}

	m.Phase = Suspended
	m.Deadline = 0
	m.Suspension.Since = now
	return []Output{{Kind: Arm, Deadline: 0}, {Kind: Announce}, m.readWhileSuspended(now)}
}

func (m *StateMachine) readWhileSuspended(now uint64) Output {
	return Output{Kind: Read, Path: m.Path, At: now + pollSuspended}
}

// handleSuspendedPage sets the timer if the page has a lease that lets the VM continue.
func (m *StateMachine) handleSuspendedPage(now uint64, in Input) []Output {
	if in.Path != m.Path || m.Change != nil {
		return nil
	}

	// After the host's data were deleted, no daemon can find the VM. It would keep its memory until the next reboot.
	if in.DirGone {
		m.Phase = Over
		return []Output{{Kind: Die}}
	}

	// A lease of a later epoch follows a fence, and the VM may have run elsewhere since.
	isOfOwnEpoch := in.Err == "" && in.Page.Host == m.Host

	// A Grant can be delayed until its lease has ended.
	hasTimeLeft := now < m.freezeAt(in.Page.Deadline)

	if !isOfOwnEpoch || !hasTimeLeft {
		return []Output{m.readWhileSuspended(now)}
	}

	m.Change = &Change{Path: m.Path, Host: m.Host, Lease: m.Lease, Deadline: in.Page.Deadline, Armed: true}
	return []Output{{Kind: Arm, Deadline: in.Page.Deadline}}
}

// handleSuspendedArmed thaws the VM once the timer is set for its new lease.
func (m *StateMachine) handleSuspendedArmed(now uint64, in Input) []Output {
	change := m.Change
	if change == nil || in.Deadline != change.Deadline {
		return nil // the result of turning the timer off
	}

	m.Change = nil
	if in.Err != "" {
		return []Output{m.readWhileSuspended(now)}
	}

	m.Deadline = change.Deadline
	if m.Passed(now) {
		return m.endLapsed(now)
	}

	m.Phase = Running
	m.Suspension = m.Suspension.endedAt(now)
	return append([]Output{{Kind: Thaw}, {Kind: Announce}}, m.scheduleRead(now)...)
}

// endedAt returns s after the end of the present suspension.
func (s Suspension) endedAt(now uint64) Suspension {
	length := now - s.Since
	return Suspension{Count: s.Count + 1, Last: length, Longest: max(s.Longest, length), Total: s.Total + length}
}

// handleThawed handles the result of Thaw. A VM that stays frozen would be reported as running.
func (m *StateMachine) handleThawed(in Input) []Output {
	if in.Err == "" {
		return nil
	}
	m.Phase = Over
	return []Output{{Kind: Die}}
}
