package check

import (
	"slices"

	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/shim"
)

// shimModel has what the inputs of one shim have established.
type shimModel struct {
	state   shim.State
	pending map[shimRequest]int // the requests without a reply
	// isFrozen is set from a successful freeze until the shim decides to thaw.
	isFrozen bool
	// hasExited is set by the end of the program. A freeze that completes later has suspended nothing.
	hasExited bool
}

// shimRequest identifies a request to a shim.
type shimRequest struct{ conn, id uint64 }

func (w *env) subscribeShims() {
	models := map[*world.Shim]*shimModel{}
	on(w, func(e world.ShimStepping) {
		s := e.Shim
		if models[s] == nil {
			models[s] = &shimModel{pending: map[shimRequest]int{}}
		}

		w.checks["shims"]++
		if why := models[s].step(s, e.Input); why != "" {
			w.FailRun(ShimRules, "%s: the shim of %s %s\nstate: %+v\ninput: %+v", s.Machine.Name, s.Dir.UID, why, s.Logic, e.Input)
		}
	})

	// A new page must survive its encoding.
	on(w, func(e world.PageWritten) {
		if e.Old != 0 {
			return
		}
		encoded, _ := shim.EncodePage(*e.Page) // after an error, the decoding fails
		if page, err := shim.DecodePage(encoded); page != *e.Page {
			w.FailRun(ShimRules, "%s: the lease page %+v is read as %+v: %v", e.Machine.Name, *e.Page, page, err)
		}
	})
}

// stepCopy returns a copy of a shim after an input, and its outputs.
func stepCopy(s *world.Shim, in shim.Input) (shim.StateMachine, []shim.Output) {
	m := s.Logic
	if m.Change != nil {
		m.Change = new(*m.Change)
	}
	outputs := m.Step(uint64(s.Machine.BootTime()), in)
	return m, outputs
}

// step follows an input, and describes a wrong output or returns "".
func (m *shimModel) step(s *world.Shim, in shim.Input) string {
	now := uint64(s.Machine.BootTime())
	next, outputs := stepCopy(s, in)

	switch {
	case in.Kind == shim.Loaded:
		m.state.Instance = in.Start.Instance
	case in.Kind == shim.Forked && in.Err == "":
		m.state.VM.PID = in.PID
		m.state.Started = now
	case in.Kind == shim.Exited:
		m.hasExited = true
	case in.Kind == shim.Frozen && !m.hasExited:
		m.isFrozen = in.Err == ""
	case in.Kind == shim.Asked:
		m.pending[shimRequest{in.Conn, in.Request.ID}]++
	case in.Kind == shim.Paged && slices.ContainsFunc(outputs, usesPage) && acceptsBadPage(s, in):
		return "uses a lease page that is unreadable, outdated or of another host"
	}

	for _, out := range outputs {
		switch out.Kind {
		case shim.Freeze:
			if !s.Dir.Suspends() {
				return "freezes a VM that is to be killed"
			}
		case shim.Thaw:
			m.isFrozen = false
		case shim.Announce:
			if isShown := next.State().Suspension.Since != 0; isShown != m.isFrozen {
				return "announces a wrong suspension"
			}
		case shim.Reply:
			request := shimRequest{out.Conn, out.ID}
			m.pending[request]--
			if m.pending[request] < 0 {
				return "replies with a wrong connection or id"
			}
		case shim.Signal:
			m.state.Asked = in.Request.Signal
			if out.Signal != m.state.Asked {
				return "sends another signal than the requested one"
			}
		case shim.Publish:
			if published := next.State(); !m.matchesState(published) || published.Deadline != s.Timer {
				return "publishes a wrong state"
			}
		case shim.Record:
			if !m.matchesExit(out.Exit, in, now) {
				return "records a wrong exit"
			}
		}
	}
	return ""
}

func (m *shimModel) matchesState(published shim.State) bool {
	return published.Instance == m.state.Instance &&
		published.VM == m.state.VM &&
		published.Started == m.state.Started &&
		published.Asked == m.state.Asked
}

// matchesExit reports whether an exit record follows from the model, and from the input that has ended the shim.
func (m *shimModel) matchesExit(exit *shim.Exit, in shim.Input, now uint64) bool {
	isOfThisRun := exit.Instance == m.state.Instance && exit.Start == m.state.Started && exit.End == now
	if !isOfThisRun || exit.Asked != m.state.Asked {
		return false
	}
	if in.Kind != shim.Swept { // no process has exited, so the record must name an error
		return exit.Error != ""
	}

	hasStatus := exit.Code == in.Status.Code && exit.Signal == in.Status.Signal
	return exit.Error == "" && hasStatus && exit.Reason == m.exitReason(exit.Signal)
}

func (m *shimModel) exitReason(signal int) shim.Reason {
	const sigkill = 9
	switch {
	case m.isFrozen && signal == sigkill:
		return shim.ReasonSuspended
	case m.state.Asked != 0:
		return shim.ReasonKilled
	case signal != 0:
		return shim.ReasonSignaled
	}
	return shim.ReasonExited
}

func usesPage(out shim.Output) bool { return out.Kind == shim.Arm || out.Kind == shim.Fork }

// acceptsBadPage reports whether a shim would also use an invalid variant of the page in an input.
func acceptsBadPage(s *world.Shim, in shim.Input) bool {
	own := s.Logic.Host
	if own.Epoch == 0 { // no page can be older
		return false
	}

	spoilers := []func(*shim.Input){
		func(bad *shim.Input) { bad.Err = "unreadable" },
		func(bad *shim.Input) { bad.Page.Host.ID = "other" },
		func(bad *shim.Input) { bad.Page.Host.Boot = "other" },
		func(bad *shim.Input) { bad.Page.Host.Generation = own.Generation - 1 },
		func(bad *shim.Input) {
			bad.Page.Host.Generation = own.Generation
			bad.Page.Host.Epoch = own.Epoch - 1
		},
	}
	for _, spoil := range spoilers {
		bad := in
		spoil(&bad)
		if _, outputs := stepCopy(s, bad); slices.ContainsFunc(outputs, usesPage) {
			return true
		}
	}
	return false
}
