package sim

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A Film is the timeline of a run, for the HTML page: states, messages, faults and trace lines.
// Recording a film doesn't change the trace hash.
type Film struct {
	Result  Result          `json:"result"`
	Commit  string          `json:"commit"`
	Command string          `json:"command"`
	Healed  int64           `json:"healed,omitempty"`
	End     int64           `json:"end"`
	Nodes   []FilmNode      `json:"nodes"`
	VMs     []FilmVM        `json:"vms"`
	Spans   []FilmSpan      `json:"spans"`
	Faults  []FilmFault     `json:"faults"`
	Asks    []FilmAsk       `json:"asks"`
	Letters []FilmLetter    `json:"letters"`
	Lines   []FilmLine      `json:"lines"`
	Picture string          `json:"-"` // porcupine's page
	open    map[spanKey]int // spans that have not ended, by their index
	letters map[*packet][]int
}

// FilmNode is a machine.
type FilmNode struct {
	Name   string `json:"name"`
	Server bool   `json:"server,omitempty"`
}

// FilmVM maps the uid of a VM to its name.
type FilmVM struct {
	UID  string `json:"uid"`
	Name string `json:"name"`
}

// FilmSpan is a period in one state. Row is daemon, leader, lease, or the uid of a VM.
type FilmSpan struct {
	Node  int    `json:"n"`
	Row   string `json:"row"`
	State string `json:"state"`
	Label string `json:"label,omitempty"`
	From  int64  `json:"from"`
	To    int64  `json:"to"` // -1: to the end
}

// FilmFault is a fault and the machines that it affects. Empty Nodes means all.
type FilmFault struct {
	Label string `json:"label"`
	From  int64  `json:"from"`
	To    int64  `json:"to"`
	Nodes []int  `json:"nodes,omitempty"`
	Small bool   `json:"small,omitempty"` // a mishap
}

// FilmAsk is an operation of a client.
type FilmAsk struct {
	Client int    `json:"c"`
	Label  string `json:"label"`
	From   int64  `json:"from"`
	To     int64  `json:"to"` // -1: no response
	Bad    bool   `json:"bad,omitempty"`
}

// FilmLetter is a message. Lost is the reason if it was not delivered.
type FilmLetter struct {
	From  int    `json:"a"`
	To    int    `json:"b"`
	Sent  int64  `json:"s"`
	Due   int64  `json:"t"`
	Kind  string `json:"k"`
	Label string `json:"w"`
	Lost  string `json:"x,omitempty"`
}

// FilmLine is a line of the trace.
type FilmLine struct {
	At   int64  `json:"at"`
	Who  string `json:"who,omitempty"`
	Text string `json:"text"`
}

type spanKey struct {
	node int
	row  string
}

func newFilm() *Film {
	return &Film{open: map[spanKey]int{}, letters: map[*packet][]int{}}
}

// The limits of a page. Older items are dropped.
const (
	maxMessages   = 30_000
	maxHeartbeats = 3_000
	maxLines      = 10_000
)

// setState ends the open span of a row if its state changes, and begins the next one unless state is
// empty.
func (f *Film) setState(now int64, node int, row, state, label string) {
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
		f.Spans = append(f.Spans, FilmSpan{Node: node, Row: row, State: state, Label: label, From: now, To: -1})
	}
}

// recordStates records the state of a machine after an event, or of all machines if m is nil.
func (f *Film) recordStates(w *World, m *Machine) {
	if m != nil && !m.isServerCopy {
		f.recordMachine(w.now, m)
		return
	}
	for _, m := range w.machines {
		f.recordMachine(w.now, m)
	}
}

func (f *Film) recordMachine(now int64, m *Machine) {
	daemon, leader, lease := "up", "", ""
	var term, epoch uint64
	switch d := m.daemon; {
	case !m.on:
		daemon = "off"
	case d == nil:
		daemon = "down"
	default:
		if d.paused {
			daemon = "paused"
		}
		st := d.node.Status()
		if st.Leading {
			leader, term = "leads", st.Term
		}
		if st.Granted {
			lease, epoch = "granted", st.Epoch
		}
	}
	f.setState(now, m.Index, "daemon", daemon, "")
	f.setState(now, m.Index, "leader", leader, numberLabel("term", term))
	f.setState(now, m.Index, "lease", lease, numberLabel("epoch", epoch))
	m.dirs.Scan(func(uid string, d *vmDir) bool {
		f.recordVM(now, m.Index, uid, d)
		return true
	})
	for k := range f.open { // any order: each ends at the same moment
		if d, ok := m.dirs.Get(k.row); k.node == m.Index && isUID(k.row) && (!ok || !d.hasProcess()) {
			f.setState(now, k.node, k.row, "", "")
		}
	}
}

// isUID reports whether a row belongs to a VM.
func isUID(row string) bool { return strings.Contains(row, "-") }

func numberLabel(word string, n uint64) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf("%s %d", word, n)
}

func (f *Film) recordVM(now int64, node int, uid string, d *vmDir) {
	state := ""
	switch g := d.guest; {
	case g == nil && d.shim == nil:
	case g == nil:
		state = "shim"
	case g.dying:
		state = "dying"
	case d.shim != nil && d.shim.paused:
		state = "shim stopped"
	case g.ready:
		state = "ready"
	default:
		state = "boots"
	}
	label := ""
	if d.guest != nil {
		label = d.guest.instance.String()
	}
	f.setState(now, node, uid, state, label)
}

// recordSend records a message. lost is the reason if it will not arrive.
func (f *Film) recordSend(now int64, from, to *Machine, p *packet, due int64, lost string) {
	kind, label := p.kindAndLabel()
	if lost == "" {
		f.letters[p] = append(f.letters[p], len(f.Letters))
	}
	f.Letters = append(f.Letters, FilmLetter{from.Index, to.Index, now, due, kind, label, lost})
}

// recordArrival records whether a message that is due now was delivered.
func (f *Film) recordArrival(now int64, to *Machine, p *packet, lost string) {
	for i, n := range f.letters[p] {
		if l := &f.Letters[n]; l.To == to.Index && l.Due == now {
			l.Lost = lost
			f.letters[p] = slices.Delete(f.letters[p], i, i+1)
			break
		}
	}
	if len(f.letters[p]) == 0 {
		delete(f.letters, p)
	}
}

func (f *Film) recordLine(l line) {
	f.Lines = append(f.Lines, FilmLine{l.at, l.who, describeEvent(l.what)})
	if len(f.Lines) >= 2*maxLines {
		f.Lines = slices.Delete(f.Lines, 0, maxLines)
	}
}

// addResults adds the data that exists only at the end of the run.
func (f *Film) addResults(w *Simulation) {
	f.Result, f.End, f.Healed = w.Result(), w.now, w.healedAt
	f.Command = f.Result.Command()
	f.Result.Struck = nil // they are shown as faults
	for _, m := range w.machines {
		f.Nodes = append(f.Nodes, FilmNode{m.Name, m.Server})
	}
	for _, s := range w.Faults.struck {
		if _, ask := s.Fault.(Ask); !ask {
			fault := filmFault(s)
			if w.healedAt > 0 {
				fault.To = min(fault.To, w.healedAt)
			}
			f.Faults = append(f.Faults, fault)
		}
	}
	names := map[string]string{}
	for _, op := range w.Clients.history {
		f.Asks = append(f.Asks, filmAsk(op))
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
		if isUID(s.Row) && !slices.ContainsFunc(f.VMs, func(v FilmVM) bool { return v.UID == s.Row }) {
			f.VMs = append(f.VMs, FilmVM{s.Row, names[s.Row]})
		}
	}
	f.Picture = historyPage(w)
	f.dropOldest()
}

func filmAsk(op *Operation) FilmAsk {
	a := FilmAsk{Client: op.Client, Label: op.String(), From: op.Call, To: op.Return, Bad: op.Error != nil}
	if op.Return == 0 {
		a.To = -1
	}
	return a
}

func filmFault(s Strike) FilmFault {
	f := FilmFault{Label: FaultString(s.Fault), From: int64(s.At), To: int64(s.At)}
	v := reflect.ValueOf(s.Fault)
	for i := range v.NumField() {
		switch x := v.Field(i).Interface().(type) {
		case N:
			if v.Type().Field(i).Name != "VM" {
				f.Nodes = append(f.Nodes, int(x))
			}
		case place:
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
	_, f.Small = s.Fault.(Mishap)
	return f
}

// dropOldest applies the limits of a page, to heartbeats first.
func (f *Film) dropOldest() {
	beats := 0
	for _, l := range f.Letters {
		if l.Kind == "heartbeat" {
			beats++
		}
	}
	f.Letters = slices.DeleteFunc(f.Letters, func(l FilmLetter) bool {
		if l.Kind != "heartbeat" {
			return false
		}
		beats--
		return beats >= maxHeartbeats
	})
	f.Letters = f.Letters[max(0, len(f.Letters)-maxMessages):]
	f.Lines = f.Lines[max(0, len(f.Lines)-maxLines):]
}

// RecordFilm runs a world and returns its film.
func RecordFilm(cfg Config) *Film {
	cfg.Record = true
	w := New(cfg)
	defer w.Close()
	f := newFilm()
	Observe(w.World, func(e EventHandled) { f.recordStates(w.World, e.Machine) })
	Observe(w.World, func(e LineLogged) { f.recordLine(e.Line) })
	Observe(w.World, func(e PacketSent) { f.recordSend(w.now, e.From, e.To, e.Packet, e.Due, e.Lost) })
	Observe(w.World, func(e PacketArrived) { f.recordArrival(w.now, e.To, e.Packet, e.Lost) })
	w.runPhases()
	f.addResults(w)
	return f
}
