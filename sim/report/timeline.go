package report

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world"
)

// A Timeline has the course of a run, for the HTML page: states, messages, faults and trace lines.
// Recording a timeline doesn't change the trace hash.
type Timeline struct {
	Result     sim.Result      `json:"result"`
	Commit     string          `json:"commit"`
	Command    string          `json:"command"`
	Healed     int64           `json:"healed,omitempty"`
	End        int64           `json:"end"`
	Nodes      []machine       `json:"nodes"`
	VMs        []vmName        `json:"vms"`
	Spans      []span          `json:"spans"`
	Faults     []faultSpan     `json:"faults"`
	Operations []operation     `json:"operations"`
	Messages   []message       `json:"messages"`
	Lines      []traceLine     `json:"lines"`
	Histories  string          `json:"-"` // porcupine's page
	open       map[spanKey]int // spans that have not ended, by their index
	inTransit  map[*world.Packet][]int
}

// machine is a machine.
type machine struct {
	Name   string `json:"name"`
	Server bool   `json:"server,omitempty"`
}

// vmName maps the uid of a VM to its name.
type vmName struct {
	UID  string `json:"uid"`
	Name string `json:"name"`
}

// span is a period in one state. Row is daemon, leader, lease, or the uid of a VM.
type span struct {
	Node  int    `json:"n"`
	Row   string `json:"row"`
	State string `json:"state"`
	Label string `json:"label,omitempty"`
	From  int64  `json:"from"`
	To    int64  `json:"to"` // -1: to the end
}

// faultSpan is a fault and the machines that it affects. Empty Nodes means all.
type faultSpan struct {
	Label     string `json:"label"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
	Nodes     []int  `json:"nodes,omitempty"`
	Failpoint bool   `json:"failpoint,omitempty"` // a failpoint
}

// operation is an operation of a client.
type operation struct {
	Client int    `json:"c"`
	Label  string `json:"label"`
	From   int64  `json:"from"`
	To     int64  `json:"to"` // -1: no response
	Bad    bool   `json:"bad,omitempty"`
}

// message is a message. Lost is the reason if it was not delivered.
type message struct {
	From  int    `json:"a"`
	To    int    `json:"b"`
	Sent  int64  `json:"s"`
	Due   int64  `json:"t"`
	Kind  string `json:"k"`
	Label string `json:"w"`
	Lost  string `json:"x,omitempty"`
}

// traceLine is a line of the trace.
type traceLine struct {
	At   int64  `json:"at"`
	Who  string `json:"who,omitempty"`
	Text string `json:"text"`
}

type spanKey struct {
	node int
	row  string
}

func newTimeline() *Timeline {
	return &Timeline{open: map[spanKey]int{}, inTransit: map[*world.Packet][]int{}}
}

// The limits of a page. Older items are dropped.
const (
	maxMessages   = 30_000
	maxHeartbeats = 3_000
	maxLines      = 10_000
)

// setState ends the open span of a row if its state changes, and begins the next one unless state is
// empty.
func (f *Timeline) setState(now int64, node int, row, state, label string) {
	k := spanKey{node, row}
	if i, ok := f.open[k]; ok {
		if s := &f.Spans[i]; s.State == state && s.Label == label {
			return
		}
		f.Spans[i].To = now
		delete(f.open, k)
	}
	if state != "" {
		f.open[k] = len(f.Spans)
		f.Spans = append(f.Spans, span{Node: node, Row: row, State: state, Label: label, From: now, To: -1})
	}
}

// recordStates records the state of a machine after an event, or of all machines if m is nil.
func (f *Timeline) recordStates(w *world.World, m *world.Machine) {
	if m != nil && !m.IsServerClone {
		f.recordMachine(w.Now, m)
		return
	}
	for _, m := range w.Machines {
		f.recordMachine(w.Now, m)
	}
}

func (f *Timeline) recordMachine(now int64, m *world.Machine) {
	daemon := "up"
	leader := ""
	lease := ""
	var term, epoch uint64
	switch d := m.Daemon; {
	case !m.On:
		daemon = "off"
	case d == nil:
		daemon = "down"
	default:
		if d.Paused {
			daemon = "paused"
		}
		st := d.Node.Status()
		if st.Leading {
			leader = "leads"
			term = st.Term
		}
		if st.Granted {
			lease = "granted"
			epoch = st.Epoch
		}
	}
	f.setState(now, m.Index, "daemon", daemon, "")
	f.setState(now, m.Index, "leader", leader, numberLabel("term", term))
	f.setState(now, m.Index, "lease", lease, numberLabel("epoch", epoch))
	m.Dirs.Scan(func(uid string, d *world.Dir) bool {
		f.recordVM(now, m.Index, uid, d)
		return true
	})
	for k := range f.open { // any order: each ends at the same moment
		if d, ok := m.Dirs.Get(k.row); k.node == m.Index && isUID(k.row) && (!ok || !d.HasProcess()) {
			f.setState(now, k.node, k.row, "", "")
		}
	}
}

// isUID reports whether a row belongs to a VM.
func isUID(row string) bool { return strings.Contains(row, "-") }

func numberLabel(name string, n uint64) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf("%s %d", name, n)
}

func (f *Timeline) recordVM(now int64, node int, uid string, d *world.Dir) {
	state := ""
	switch g := d.Guest; {
	case g == nil && d.Shim == nil:
	case g == nil:
		state = "shim"
	case g.Dying:
		state = "dying"
	case d.Shim != nil && d.Shim.Paused:
		state = "shim stopped"
	case g.Ready:
		state = "ready"
	default:
		state = "boots"
	}
	label := ""
	if d.Guest != nil {
		label = d.Guest.Instance.String()
	}
	f.setState(now, node, uid, state, label)
}

// recordSend records a message. lost is the reason if it will not arrive.
func (f *Timeline) recordSend(now int64, from, to *world.Machine, p *world.Packet, due int64, lost string) {
	kind, label := p.KindAndLabel()
	if lost == "" {
		f.inTransit[p] = append(f.inTransit[p], len(f.Messages))
	}
	f.Messages = append(f.Messages, message{from.Index, to.Index, now, due, kind, label, lost})
}

// recordArrival records whether a message that is due now was delivered.
func (f *Timeline) recordArrival(now int64, to *world.Machine, p *world.Packet, lost string) {
	for i, n := range f.inTransit[p] {
		if l := &f.Messages[n]; l.To == to.Index && l.Due == now {
			l.Lost = lost
			f.inTransit[p] = slices.Delete(f.inTransit[p], i, i+1)
			break
		}
	}
	if len(f.inTransit[p]) == 0 {
		delete(f.inTransit, p)
	}
}

func (f *Timeline) recordLine(l trace.Line) {
	f.Lines = append(f.Lines, traceLine{l.At, l.Machine, trace.Describe(l.Item)})
	if len(f.Lines) >= 2*maxLines {
		f.Lines = slices.Delete(f.Lines, 0, maxLines)
	}
}

// addResults adds the data that exists only at the end of the run.
func (f *Timeline) addResults(w *sim.Simulation) {
	f.Result = w.Result()
	f.End = w.Now
	f.Healed = w.HealedAt
	f.Command = f.Result.Command()
	f.Result.Injected = nil // they are shown as faults
	for _, m := range w.Machines {
		f.Nodes = append(f.Nodes, machine{m.Name, m.Server})
	}
	for _, s := range w.Faults.Steps {
		if _, isCall := s.Fault.(fault.Call); !isCall {
			fault := newFaultSpan(s)
			if w.HealedAt > 0 {
				fault.To = min(fault.To, w.HealedAt)
			}
			f.Faults = append(f.Faults, fault)
		}
	}
	names := map[string]string{}
	for _, op := range w.Clients.History {
		f.Operations = append(f.Operations, newOperation(op))
		if op.VM != nil {
			names[op.VM.Uid] = op.Name
		}
	}
	if v := w.View(); v != nil {
		v.VMs("", func(vm *logv1.VM) bool {
			names[vm.Uid] = vm.Name
			return true
		})
	}
	for _, s := range f.Spans {
		if isUID(s.Row) && !slices.ContainsFunc(f.VMs, func(v vmName) bool { return v.UID == s.Row }) {
			f.VMs = append(f.VMs, vmName{s.Row, names[s.Row]})
		}
	}
	f.Histories = historyPage(w)
	f.dropOldest()
}

func newOperation(op *client.Operation) operation {
	a := operation{Client: op.Client, Label: op.String(), From: op.Call, To: op.Return, Bad: op.Error != nil}
	if op.Return == 0 {
		a.To = -1
	}
	return a
}

func newFaultSpan(s fault.Step) faultSpan {
	f := faultSpan{Label: fault.String(s.Fault), From: int64(s.At), To: int64(s.At)}
	v := reflect.ValueOf(s.Fault)
	for i := range v.NumField() {
		switch x := v.Field(i).Interface().(type) {
		case world.Number:
			if v.Type().Field(i).Name != "VM" {
				f.Nodes = append(f.Nodes, int(x))
			}
		case world.Place:
			f.Nodes = append(f.Nodes, int(x.From))
			if x.To != 0 {
				f.Nodes = append(f.Nodes, int(x.To))
			}
		case time.Duration:
			if v.Type().Field(i).Name == "For" {
				f.To += int64(x)
			}
		}
	}
	_, f.Failpoint = s.Fault.(fault.Failpoint)
	return f
}

// dropOldest applies the limits of a page, to heartbeats first.
func (f *Timeline) dropOldest() {
	beats := 0
	for _, l := range f.Messages {
		if l.Kind == "heartbeat" {
			beats++
		}
	}
	f.Messages = slices.DeleteFunc(f.Messages, func(l message) bool {
		if l.Kind != "heartbeat" {
			return false
		}
		beats--
		return beats >= maxHeartbeats
	})
	f.Messages = f.Messages[max(0, len(f.Messages)-maxMessages):]
	f.Lines = f.Lines[max(0, len(f.Lines)-maxLines):]
}

// Record runs a world and returns its timeline.
func Record(cfg sim.Config) *Timeline {
	cfg.Record = true
	w := sim.New(cfg)
	defer w.Close()
	f := newTimeline()
	world.Observe(w.World, func(e world.EventHandled) { f.recordStates(w.World, e.Machine) })
	world.Observe(w.World, func(e world.LineLogged) { f.recordLine(e.Line) })
	world.Observe(w.World, func(e world.PacketSent) { f.recordSend(w.Now, e.From, e.To, e.Packet, e.Due, e.Lost) })
	world.Observe(w.World, func(e world.PacketArrived) { f.recordArrival(w.Now, e.To, e.Packet, e.Lost) })
	w.Run()
	f.addResults(w)
	return f
}
