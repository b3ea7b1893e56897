package check

import (
	"slices"

	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/shim"
)

// shimModel has what the inputs of one shim have established.
type shimModel struct {
	state   shim.State
	pending map[[2]uint64]int // the requests without a reply, by connection and id
}

func (w *env) subscribeShims() {
	models := map[*world.Shim]*shimModel{}
	on(w, func(e world.ShimStepping) {
		s := e.Shim
		if models[s] == nil {
			models[s] = &shimModel{pending: map[[2]uint64]int{}}
		}
		w.checks["shims"]++
		if why := models[s].step(s, e.Input); why != "" {
			w.FailRun(ShimRules, "%s: the shim of %s %s\nstate: %+v\ninput: %+v", s.Machine.Name, s.Dir.UID, why, s.Logic, e.Input)
		}
	})
	on(w, func(e world.PageWritten) {
		if e.Old != 0 {
			return
		}
		encoded, _ := shim.EncodePage(*e.Page)
		if page, err := shim.DecodePage(encoded); page != *e.Page {
			w.FailRun(ShimRules, "%s: the lease page %+v is read as %+v: %v", e.Machine.Name, *e.Page, page, err)
		}
	})
}

// stepCopy returns a copy of a shim after an input, and its outputs.
func stepCopy(s *world.Shim, in shim.Input) (shim.Machine, []shim.Output) {
	m := s.Logic
	if m.Change != nil {
		m.Change = new(*m.Change)
	}
	outputs := m.Step(uint64(s.Machine.BootTime()), in)
	return m, outputs
}

// step follows an input, and describes a wrong output or returns "".
func (m *shimModel) step(s *world.Shim, in shim.Input) string {
	want := &m.state
	now := uint64(s.Machine.BootTime())
	next, outputs := stepCopy(s, in)
	switch {
	case in.Kind == shim.Loaded:
		want.Instance = in.Start.Instance
	case in.Kind == shim.Forked && in.Err == "":
		want.VM.PID = in.PID
		want.Started = now
	case in.Kind == shim.Asked:
		m.pending[[2]uint64{in.Conn, in.Request.ID}]++
	case in.Kind == shim.Paged && slices.ContainsFunc(outputs, usesPage) && acceptsBadPage(s, in):
		return "uses a lease page that is unreadable, outdated or of another host"
	}
	for _, out := range outputs {
		switch out.Kind {
		case shim.Reply:
			request := [2]uint64{out.Conn, out.ID}
			m.pending[request]--
			if m.pending[request] < 0 {
				return "replies with a wrong connection or id"
			}
		case shim.Signal:
			want.Asked = in.Request.Signal
			if out.Signal != want.Asked {
				return "sends another signal than the requested one"
			}
		case shim.Publish:
			st := next.State()
			if st.Instance != want.Instance || st.VM != want.VM || st.Started != want.Started || st.Asked != want.Asked || st.Deadline != s.Timer {
				return "publishes a wrong state"
			}
		case shim.Record:
			x := out.Exit
			if x.Instance != want.Instance || x.Start != want.Started || x.End != now || x.Asked != want.Asked || (x.Error == "") != (in.Kind == shim.Swept) ||
				in.Kind == shim.Swept && (x.Code != in.Status.Code || x.Signal != in.Status.Signal || x.Reason != exitReason(want.Asked, x.Signal)) {
				return "records a wrong exit"
			}
		}
	}
	return ""
}

func exitReason(asked, signal int) shim.Reason {
	switch {
	case asked != 0:
		return shim.ReasonKilled
	case signal != 0:
		return shim.ReasonSignaled
	}
	return shim.ReasonExited
}

func usesPage(out shim.Output) bool { return out.Kind == shim.Arm || out.Kind == shim.Fork }

// acceptsBadPage reports whether a shim would also use an invalid variant of the page in an input.
func acceptsBadPage(s *world.Shim, in shim.Input) bool {
	bad := [...]shim.Input{in, in, in, in, in}
	own := s.Logic.Host
	bad[0].Err = "unreadable"
	bad[1].Page.Host.ID = "other"
	bad[2].Page.Host.Boot = "other"
	bad[3].Page.Host.Generation = own.Generation - 1
	bad[4].Page.Host.Generation = own.Generation
	bad[4].Page.Host.Epoch = own.Epoch - 1
	return own.Epoch != 0 && slices.ContainsFunc(bad[:], func(in shim.Input) bool {
		_, outputs := stepCopy(s, in)
		return slices.ContainsFunc(outputs, usesPage)
	})
}
