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
	Result     sim.Result  `json:"result"`
	Commit     string      `json:"commit"`
	Command    string      `json:"command"`
	Healed     int64       `json:"healed,omitempty"`
	End        int64       `json:"end"`
	Nodes      []machine   `json:"nodes"`
	VMs        []vmName    `json:"vms"`
	Spans      []span      `json:"spans"`
	Faults     []faultSpan `json:"faults"`
	Operations []operation `json:"operations"`
	Messages   []message   `json:"messages"`
	Lines      []traceLine `json:"lines"`
	Histories  string      `json:"-"` // porcupine's page

	open      map[spanKey]int         // the indexes of the spans that have not ended
	inTransit map[*world.Packet][]int // indexes into Messages; a duplicated packet has several
}

// machine is the heading of a lane.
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
	To    int64  `json:"to"` // or unended
}

// faultSpan is a fault and the machines that it affects. Empty Nodes means all.
type faultSpan struct {
	Label     string `json:"label"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
	Nodes     []int  `json:"nodes,omitempty"`
	Failpoint bool   `json:"failpoint,omitempty"`
}

// operation is an operation of a client.
type operation struct {
	Client int    `json:"c"`
	Label  string `json:"label"`
	From   int64  `json:"from"`
	To     int64  `json:"to"` // unended without a response
	Bad    bool   `json:"bad,omitempty"`
}

// message is a packet between two machines. Lost is the reason if it was not delivered.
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

// unended is the end of a span or an operation that lasts beyond the run.
const unended = -1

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
	key := spanKey{node, row}
	if i, ok := f.open[key]; ok {
		current := &f.Spans[i]
		if current.State == state && current.Label == label {
			return
		}
		current.To = now
		delete(f.open, key)
	}

	if state != "" {
		f.open[key] = len(f.Spans)
		f.Spans = append(f.Spans, span{Node: node, Row: row, State: state, Label: label, From: now, To: unended})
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
	f.recordDaemon(now, m)
	for uid, dir := range m.Dirs.Scan {
		f.recordVM(now, m.Index, uid, dir)
	}

	// End the rows of VMs that are gone. The order doesn't matter, because all end at the same moment.
	for key := range f.open {
		if key.node != m.Index || !isUID(key.row) {
			continue
		}
		if dir, ok := m.Dirs.Get(key.row); !ok || !dir.HasProcess() {
			f.setState(now, key.node, key.row, "", "")
		}
	}
}

// recordDaemon records the rows daemon, leader and lease.
func (f *Timeline) recordDaemon(now int64, m *world.Machine) {
	var leader, lease string
	var term, epoch uint64
	if m.On && m.Daemon != nil {
		status := m.Daemon.Node.Status()
		if status.Leading {
			leader = "leads"
			term = status.Term
		}
		if status.Granted {
			lease = "granted"
			epoch = status.Epoch
		}
	}

	f.setState(now, m.Index, "daemon", daemonState(m), "")
	f.setState(now, m.Index, "leader", leader, numberLabel("term", term))
	f.setState(now, m.Index, "lease", lease, numberLabel("epoch", epoch))
}

func daemonState(m *world.Machine) string {
	switch {
	case !m.On:
		return "off"
	case m.Daemon == nil:
		return "down"
	case m.Daemon.Paused:
		return "paused"
	}
	return "up"
}

// isUID reports whether a row belongs to a VM.
func isUID(row string) bool { return strings.Contains(row, "-") }

func numberLabel(name string, n uint64) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf("%s %d", name, n)
}

func (f *Timeline) recordVM(now int64, node int, uid string, dir *world.Dir) {
	label := ""
	if dir.Guest != nil {
		label = dir.Guest.Instance.String()
	}
	f.setState(now, node, uid, vmState(dir), label)
}

// vmState returns the state of a VM's row, or "" if the VM has no process.
func vmState(dir *world.Dir) string {
	switch {
	case dir.Guest == nil && dir.Shim == nil:
		return ""
	case dir.Guest == nil:
		return "shim"
	case dir.Guest.Dying:
		return "dying"
	case dir.Shim != nil && dir.Shim.Paused:
		return "shim stopped"
	case dir.Guest.Ready:
		return "ready"
	}
	return "boots"
}

// recordSend records a message. lost is the reason if it will not arrive.
func (f *Timeline) recordSend(now int64, from, to *world.Machine, p *world.Packet, due int64, lost string) {
	kind, label := p.KindAndLabel()
	if lost == "" {
		f.inTransit[p] = append(f.inTransit[p], len(f.Messages))
	}
	f.Messages = append(f.Messages, message{
		From:  from.Index,
		To:    to.Index,
		Sent:  now,
		Due:   due,
		Kind:  kind,
		Label: label,
		Lost:  lost,
	})
}

// recordArrival records whether a message that is due now was delivered.
func (f *Timeline) recordArrival(now int64, to *world.Machine, p *world.Packet, lost string) {
	for i, index := range f.inTransit[p] {
		if sent := &f.Messages[index]; sent.To == to.Index && sent.Due == now {
			sent.Lost = lost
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
	for _, op := range w.Clients.History {
		f.Operations = append(f.Operations, newOperation(op))
	}
	f.addFaults(w)
	f.addVMNames(w)
	f.Histories = historyPage(w)

	f.dropOldest()
}

// addFaults adds the injected faults, which end with the healing at the latest.
func (f *Timeline) addFaults(s *sim.Simulation) {
	for _, step := range s.Faults.Steps {
		if _, isCall := step.Fault.(fault.Call); isCall {
			continue
		}

		shown := newFaultSpan(step)
		if s.HealedAt > 0 {
			shown.To = min(shown.To, s.HealedAt)
		}
		f.Faults = append(f.Faults, shown)
	}
}

// addVMNames adds the name of each VM that has a row.
func (f *Timeline) addVMNames(s *sim.Simulation) {
	// The state lacks deleted VMs, so the responses to clients are a second source.
	names := map[string]string{} // by uid
	for _, op := range s.Clients.History {
		if op.VM != nil {
			names[op.VM.Uid] = op.Name
		}
	}
	if view := s.View(); view != nil {
		view.VMs("", func(vm *logv1.VM) bool {
			names[vm.Uid] = vm.Name
			return true
		})
	}

	isAdded := map[string]bool{}
	for _, span := range f.Spans {
		if isUID(span.Row) && !isAdded[span.Row] {
			isAdded[span.Row] = true
			f.VMs = append(f.VMs, vmName{UID: span.Row, Name: names[span.Row]})
		}
	}
}

func newOperation(op *client.Operation) operation {
	shown := operation{Client: op.Client, Label: op.String(), From: op.Call, To: op.Return, Bad: op.Error != nil}
	if op.Return == 0 {
		shown.To = unended
	}
	return shown
}

// newFaultSpan derives the machines and the duration of a fault from the types and names of its fields.
func newFaultSpan(step fault.Step) faultSpan {
	shown := faultSpan{Label: fault.String(step.Fault), From: int64(step.At), To: int64(step.At)}
	_, shown.Failpoint = step.Fault.(fault.Failpoint)

	fields := reflect.ValueOf(step.Fault)
	for i := range fields.NumField() {
		name := fields.Type().Field(i).Name
		switch value := fields.Field(i).Interface().(type) {
		case world.Number:
			if name != "VM" {
				shown.Nodes = append(shown.Nodes, int(value))
			}
		case world.Place:
			shown.Nodes = append(shown.Nodes, int(value.From))
			if value.To != 0 {
				shown.Nodes = append(shown.Nodes, int(value.To))
			}
		case time.Duration:
			if name == "For" {
				shown.To += int64(value)
			}
		}
	}
	return shown
}

// dropOldest applies the limits of a page, to Raft heartbeats first.
func (f *Timeline) dropOldest() {
	heartbeats := 0
	for _, m := range f.Messages {
		if m.Kind == "raft-heartbeat" {
			heartbeats++
		}
	}

	excess := heartbeats - maxHeartbeats
	f.Messages = slices.DeleteFunc(f.Messages, func(m message) bool {
		if m.Kind != "raft-heartbeat" || excess <= 0 {
			return false
		}
		excess--
		return true
	})

	f.Messages = lastOf(f.Messages, maxMessages)
	f.Lines = lastOf(f.Lines, maxLines)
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
