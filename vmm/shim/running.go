package shim

// This file has the phase Running: extensions of the page, requests of daemons, and the end of the
// program.

const (
	pollMost  = 1_000_000_000 // ns
	pollLeast = 50_000_000
)

// scheduleRead schedules the next read of the page. Reads become more frequent near the deadline, so that a
// late extension is seen in time.
func (m *Machine) scheduleRead(now uint64) []Output {
	if m.Path == "" {
		return nil
	}
	wait := uint64(pollMost)
	if m.Deadline > now {
		wait = max(pollLeast, min(pollMost, (m.Deadline-now)/3))
	}
	return []Output{{Kind: Read, Path: m.Path, At: now + wait}}
}

// stepRunning handles an input in the phase Running. Step has checked that now < D.
func (m *Machine) stepRunning(now uint64, in Input) []Output {
	switch in.Kind {
	case Paged:
		return m.handlePage(now, in)
	case Armed:
		return m.handleRearmed(now, in)
	case Exited:
		m.Phase, m.Change = Sweeping, nil
		return []Output{{Kind: Sweep}}
	case Stopped:
		m.Asked, m.Terminated = in.Signal, true
		return []Output{{Kind: Signal, Signal: in.Signal}}
	case Asked:
		return m.handleRequest(now, in)
	}
	return nil
}

func (m *Machine) handleRequest(now uint64, in Input) []Output {
	r := in.Request
	switch {
	case r.V < ProtocolMin || r.V > ProtocolMax:
		return []Output{m.replyTo(in, ErrorUnknown+": version")}
	case r.Type == MsgStatus:
		return []Output{m.replyTo(in, "")}
	case r.Type == MsgKill && (r.Signal < 1 || r.Signal > 31):
		return []Output{m.replyTo(in, ErrorInvalid+": signal must be 1 to 31")}
	case r.Type == MsgKill:
		m.Asked = r.Signal
		return []Output{{Kind: Signal, Signal: r.Signal}, m.replyTo(in, "")}
	case r.Type != MsgRebind:
		return []Output{m.replyTo(in, ErrorUnknown+": type")}
	case m.Change != nil:
		return []Output{m.replyTo(in, ErrorPhase+": the timer is being moved")}
	case r.Page == m.Path:
		return []Output{m.replyTo(in, "")}
	case r.Page == "":
		m.Change = &Change{Host: m.Host, Armed: true, Rebind: true, Conn: in.Conn, ID: r.ID}
		return []Output{{Kind: Arm, Deadline: 0}}
	case !goodPath(r.Page):
		return []Output{m.replyTo(in, ErrorInvalid+": page must be an absolute path")}
	}
	m.Change = &Change{Path: r.Page, Rebind: true, Conn: in.Conn, ID: r.ID}
	return []Output{{Kind: Read, Path: r.Page}}
}

// handlePage handles a read of the current page, or of the page in a rebind request.
func (m *Machine) handlePage(now uint64, in Input) []Output {
	c := m.Change
	switch {
	case c != nil && c.Rebind && !c.Armed && in.Path == c.Path:
		if why := m.badPage(in); why != "" {
			return m.finishChange(now, ErrorPage+": "+why)
		}
		if now >= in.Page.Deadline {
			return m.finishChange(now, ErrorLapsed+": the page's deadline has passed")
		}
		c.Host, c.Deadline, c.Armed = in.Page.Host, in.Page.Deadline, true
		return []Output{{Kind: Arm, Deadline: c.Deadline}}
	case in.Path != m.Path || m.Path == "":
		return nil
	case c != nil || m.badPage(in) != "" || in.Page.Host != m.Host || in.Page.Deadline <= m.Deadline:
		// The page is unchanged or not valid, so the timer stays at D.
		return m.scheduleRead(now)
	}
	m.Change = &Change{Path: m.Path, Host: m.Host, Deadline: in.Page.Deadline, Armed: true}
	return []Output{{Kind: Arm, Deadline: in.Page.Deadline}}
}

// handleRearmed handles the result of moving the timer.
func (m *Machine) handleRearmed(now uint64, in Input) []Output {
	c := m.Change
	if c == nil || !c.Armed || in.Err == "" && in.Deadline != c.Deadline {
		return nil
	}
	if in.Err != "" {
		return m.finishChange(now, ErrorTimer+": "+in.Err)
	}
	m.Path, m.Host, m.Deadline = c.Path, c.Host, c.Deadline
	if m.Passed(now) {
		return m.endLapsed(now)
	}
	return m.finishChange(now, "")
}

// finishChange completes a change, replies if a daemon requested it, and schedules the next read.
func (m *Machine) finishChange(now uint64, err string) []Output {
	c := m.Change
	m.Change = nil
	var out []Output
	if c.Rebind {
		if err == "" {
			out = append(out, Output{Kind: Publish})
		}
		out = append(out, Output{Kind: Reply, Conn: c.Conn, ID: c.ID, Error: err})
	}
	return append(out, m.scheduleRead(now)...)
}

func (m *Machine) handleSwept(now uint64, in Input) []Output {
	m.Status = in.Status
	why := ReasonExited
	switch {
	case m.Terminated:
		why = ReasonTerminated
	case m.Asked != 0:
		why = ReasonKilled
	case m.Status.Signal != 0:
		why = ReasonSignaled
	}
	m.Phase = Over
	return []Output{{Kind: Record, Exit: m.exitReport(now, why, "")}, {Kind: End, Code: CodeEnded}}
}
