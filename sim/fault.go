package sim

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// A Fault is a failure that can be injected into a world. Faults are plain values: FaultString
// prints one as (Isolate n2 40s), and ParseFault reads that back.
type Fault interface {
	// injectInto applies the fault, and returns false if it has no suitable target.
	injectInto(w *target) bool
}

// drawable is a fault that seeds draw.
type drawable interface {
	Fault
	// drawRandom returns a fault of the same type with random parameters.
	drawRandom(d dice) Fault
}

// faultKinds has a value of each fault that seeds draw. A new fault goes last, so that existing seeds keep their runs.
var faultKinds = []drawable{
	Isolate{}, Split{}, Bridge{}, Partial{}, OneWay{}, Clog{}, Capacity{}, Crash{}, Pause{}, Freeze{}, PowerLoss{}, ShimKill{},
	ShimPause{}, GuestCrash{}, GuestReboot{}, GuestSick{}, GuestIll{}, GuestDiskFull{}, DiskSlow{}, DiskStall{}, DiskError{},
	DiskFull{}, WallJump{}, MoveServers{}, CopyServer{}, Clone{}, Echo{}, Reproposal{}, Settle{}, Relabel{}, Suspend{}, Reboot{},
	HostFull{}, Upgrade{}, Rolling{}, Join{}, Leave{}, Replace{}, Namesake{}, Evict{}, Confirmed{}, Corrupt{}, Cordoned{}, Drained{},
	NixCollect{}, Traitor{}, Readdress{},
}

// faultNames has the names of faultKinds, in the same order.
var faultNames = func() (names []string) {
	for _, k := range faultKinds {
		names = append(names, faultName(k))
	}
	return names
}()

// FaultString prints a fault.
func FaultString(f Fault) string {
	if s, ok := f.(fmt.Stringer); ok {
		return s.String()
	}
	v := reflect.ValueOf(f)
	words := []string{v.Type().Name()}
	for i := range v.NumField() {
		switch x := v.Field(i).Interface().(type) {
		case N:
			words = append(words, fmt.Sprintf("n%d", x))
		default:
			words = append(words, fmt.Sprint(x))
		}
	}
	return "(" + strings.Join(words, " ") + ")"
}

// ParseFault reads what FaultString prints.
func ParseFault(s string) (Fault, error) {
	words := strings.Fields(strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(s), "("), ")"))
	if len(words) == 0 {
		return nil, fmt.Errorf("fault %q: want (Name field ...)", s)
	}
	var parse func([]string) (Fault, error)
	switch {
	case slices.Contains(mishapNames, words[0]):
		parse = parseMishap
	case words[0] == "Ask":
		parse = parseAsk
	}
	if parse != nil {
		f, err := parse(words)
		if err != nil {
			return nil, fmt.Errorf("fault %q: %w", s, err)
		}
		return f, nil
	}
	kind := slices.Index(faultNames, words[0])
	if kind < 0 {
		return nil, fmt.Errorf("fault %q: there is no %s", s, words[0])
	}
	t := reflect.TypeOf(faultKinds[kind])
	if len(words)-1 != t.NumField() {
		return nil, fmt.Errorf("fault %q: %s has %d fields", s, words[0], t.NumField())
	}
	v := reflect.New(t).Elem()
	for i, word := range words[1:] {
		if err := parseField(v.Field(i), word); err != nil {
			return nil, fmt.Errorf("fault %q: field %s: %w", s, t.Field(i).Name, err)
		}
	}
	return v.Interface().(Fault), nil
}

func parseField(v reflect.Value, word string) error {
	switch v.Interface().(type) {
	case N:
		n, err := strconv.Atoi(strings.TrimPrefix(word, "n"))
		v.SetInt(int64(n))
		return err
	case time.Duration:
		d, err := time.ParseDuration(word)
		v.SetInt(int64(d))
		return err
	case int:
		n, err := strconv.Atoi(word)
		v.SetInt(int64(n))
		return err
	}
	v.SetString(word)
	return nil
}

// Isolate cuts one machine off from all others.
type Isolate struct {
	Node N
	For  time.Duration
}

func (Isolate) drawRandom(d dice) Fault { return Isolate{d.drawNode(), d.drawDuration()} }

func (f Isolate) injectInto(w *target) bool {
	var links []link
	for _, m := range w.machines {
		if m.Index != int(f.Node) {
			links = append(links, link{m.Index, int(f.Node)}, link{int(f.Node), m.Index})
		}
	}
	return w.cutLinks(f, f.For, links)
}

// Split partitions the network in two. The bits of Side select the machines of one side.
type Split struct {
	Side int
	For  time.Duration
}

func (Split) drawRandom(d dice) Fault { return Split{d.drawSide(), d.drawDuration()} }

func (f Split) injectInto(w *target) bool {
	var links []link
	for _, a := range w.machines {
		for _, b := range w.machines {
			if sideOf(f.Side, a) != sideOf(f.Side, b) {
				links = append(links, link{a.Index, b.Index})
			}
		}
	}
	return w.cutLinks(f, f.For, links)
}

// Bridge partitions the network in two, except for one machine that both sides reach.
type Bridge struct {
	Node N
	Side int
	For  time.Duration
}

func (Bridge) drawRandom(d dice) Fault { return Bridge{d.drawNode(), d.drawSide(), d.drawDuration()} }

func (f Bridge) injectInto(w *target) bool {
	var links []link
	for _, a := range w.machines {
		for _, b := range w.machines {
			if a.N() != f.Node && b.N() != f.Node && sideOf(f.Side, a) != sideOf(f.Side, b) {
				links = append(links, link{a.Index, b.Index})
			}
		}
	}
	return w.cutLinks(f, f.For, links)
}

// Partial cuts a percentage of the directed links. Draw is the seed that selects them.
type Partial struct {
	Draw, Percent int
	For           time.Duration
}

func (Partial) drawRandom(d dice) Fault {
	return Partial{d.IntN(1000), 10 + d.IntN(60), d.drawDuration()}
}

func (f Partial) injectInto(w *target) bool {
	r := newStream(uint64(f.Draw), "partial")
	var links []link
	for _, a := range w.machines {
		for _, b := range w.machines {
			if a != b && r.IntN(100) < f.Percent {
				links = append(links, link{a.Index, b.Index})
			}
		}
	}
	return w.cutLinks(f, f.For, links)
}

// OneWay drops all messages from one machine to another.
type OneWay struct {
	From, To N
	For      time.Duration
}

func (OneWay) drawRandom(d dice) Fault { return OneWay{d.drawNode(), d.drawNode(), d.drawDuration()} }

func (f OneWay) injectInto(w *target) bool {
	return w.cutLinks(f, f.For, []link{{int(f.From), int(f.To)}})
}

func (w *target) cutLinks(f Fault, d time.Duration, links []link) bool {
	for _, l := range links {
		w.net.cut[l]++
	}
	w.undoAfter(f, d, func() {
		for _, l := range links {
			w.net.cut[l]--
		}
	})
	return len(links) > 0
}

// Clog delays all messages from one machine to another until the fault ends.
type Clog struct {
	From, To N
	For      time.Duration
}

func (Clog) drawRandom(d dice) Fault { return Clog{d.drawNode(), d.drawNode(), d.drawDuration()} }

func (f Clog) injectInto(w *target) bool {
	w.net.clog[link{int(f.From), int(f.To)}] = w.now + int64(f.For)
	return f.From != f.To
}

// Capacity limits the outgoing bandwidth of a machine, in KiB per second.
type Capacity struct {
	Node N
	KiB  int
	For  time.Duration
}

func (Capacity) drawRandom(d dice) Fault {
	return Capacity{d.drawNode(), 1 << d.IntN(8), d.drawDuration()}
}

func (f Capacity) injectInto(w *target) bool {
	if w.machineAt(f.Node) == nil || w.net.throttled[int(f.Node)] != nil {
		return false
	}
	w.net.throttled[int(f.Node)] = &pipe{perSecond: int64(f.KiB) << 10}
	w.undoAfter(f, f.For, func() { delete(w.net.throttled, int(f.Node)) })
	return true
}

// Crash kills a daemon, and restarts it after a delay.
type Crash struct {
	Node  N
	After time.Duration
}

func (Crash) drawRandom(d dice) Fault { return Crash{d.drawNode(), d.drawDuration() / 5} }

func (f Crash) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.daemon == nil {
		return false
	}
	m.stopDaemon(true)
	m.restartDaemon(int64(f.After))
	return true
}

// Pause stops a daemon (SIGSTOP) for a while.
type Pause struct {
	Node N
	For  time.Duration
}

func (Pause) drawRandom(d dice) Fault { return Pause{d.drawNode(), d.drawDuration()} }

func (f Pause) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.daemon == nil || m.daemon.paused {
		return false
	}
	d := m.daemon
	d.pause()
	w.undoAfter(f, f.For, func() {
		w.recordPause(m, w.now)
		if m.daemon == d {
			d.resume()
		}
	})
	return true
}

// Freeze pauses the daemon and the shims of a machine while its guests keep running. This is the
// worst case of an overloaded machine.
type Freeze struct {
	Node N
	For  time.Duration
}

func (Freeze) drawRandom(d dice) Fault { return Freeze{d.drawNode(), d.drawDuration()} }

func (f Freeze) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.on || !Pause(f).injectInto(w) {
		return false
	}
	m.dirs.Scan(func(_ string, d *vmDir) bool {
		if s := d.shim; s != nil && !s.paused {
			s.paused = true
			w.undoAfter(f, f.For, s.resume)
		}
		return true
	})
	return true
}

// PowerLoss switches a machine off for a while.
type PowerLoss struct {
	Node N
	For  time.Duration
}

func (PowerLoss) drawRandom(d dice) Fault { return PowerLoss{d.drawNode(), d.drawDuration()} }

func (f PowerLoss) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.on {
		return false
	}
	m.powerOff()
	w.undoAfter(f, f.For, m.powerOn)
	return true
}

// ShimKill kills the shim of some VM of a machine.
type ShimKill struct{ Node, VM N }

func (ShimKill) drawRandom(d dice) Fault { return ShimKill{d.drawNode(), N(d.IntN(20))} }

func (f ShimKill) injectInto(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil {
		return false
	}
	s.kill()
	return true
}

// ShimPause stops the shim of some VM of a machine (SIGSTOP).
type ShimPause struct {
	Node, VM N
	For      time.Duration
}

func (ShimPause) drawRandom(d dice) Fault {
	return ShimPause{d.drawNode(), N(d.IntN(20)), d.drawDuration()}
}

func (f ShimPause) injectInto(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.paused {
		return false
	}
	s.paused = true
	w.undoAfter(f, f.For, s.resume)
	return true
}

// GuestCrash ends some VM of a machine.
type GuestCrash struct{ Node, VM N }

func (GuestCrash) drawRandom(d dice) Fault { return GuestCrash{d.drawNode(), N(d.IntN(20))} }

func (f GuestCrash) injectInto(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.dir.guest == nil {
		return false
	}
	s.dir.guest.terminateWith(shim.Status{Signal: 11})
	return true
}

// GuestReboot has the guest of some VM of a machine reboot, which ends its hypervisor.
type GuestReboot struct{ Node, VM N }

func (GuestReboot) drawRandom(d dice) Fault { return GuestReboot{d.drawNode(), N(d.IntN(20))} }

func (f GuestReboot) injectInto(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.dir.guest == nil || s.dir.guest.paused || s.dir.guest.halted {
		return false
	}
	s.dir.reason = vmm.Rebooted
	s.dir.guest.terminateWith(shim.Status{Code: 0})
	return true
}

// GuestDiskFull pauses some VM of a machine, whose disk has no space for the guest's writes.
type GuestDiskFull struct {
	Node, VM N
	For      time.Duration
}

func (GuestDiskFull) drawRandom(d dice) Fault {
	return GuestDiskFull{d.drawNode(), N(d.IntN(20)), d.drawDuration()}
}

func (f GuestDiskFull) injectInto(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.dir.guest == nil {
		return false
	}
	g := s.dir.guest
	if !g.ready || g.dying || g.paused || !g.mayRunCode() || g.sending != nil || s.dir.handedOver != 0 {
		return false
	}
	g.pause()
	g.diskFull = true
	g.m.notifyChange(s.dir)
	w.undoAfter(f, f.For, func() {
		if g.diskFull {
			g.resume()
			g.m.notifyChange(s.dir)
		}
	})
	return true
}

// GuestSick makes a guest fail all further health probes.
type GuestSick struct{ Node, VM N }

func (GuestSick) drawRandom(d dice) Fault { return GuestSick{d.drawNode(), N(d.IntN(20))} }

func (f GuestSick) injectInto(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.dir.guest == nil || s.dir.guest.unhealthy {
		return false
	}
	s.dir.guest.unhealthy, s.dir.unhealthy = true, true
	return true
}

// GuestIll makes a guest fail its health probes for a while.
type GuestIll struct {
	Node, VM N
	For      time.Duration
}

func (GuestIll) drawRandom(d dice) Fault {
	return GuestIll{d.drawNode(), N(d.IntN(20)), d.drawDuration() / 2}
}

func (f GuestIll) injectInto(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.dir.guest == nil || s.dir.guest.unhealthy {
		return false
	}
	s.dir.guest.illUntil, s.dir.unhealthy = w.now+int64(f.For), true
	return true
}

// DiskSlow makes a disk Times slower.
type DiskSlow struct {
	Node  N
	Times int
	For   time.Duration
}

func (DiskSlow) drawRandom(d dice) Fault {
	return DiskSlow{d.drawNode(), 2 + d.IntN(100), d.drawDuration()}
}

func (f DiskSlow) injectInto(w *target) bool {
	d := w.machineAt(f.Node).disk
	d.slow = float64(f.Times)
	w.undoAfter(f, f.For, func() { d.slow = 0 })
	return true
}

// DiskStall makes nothing durable for a while.
type DiskStall struct {
	Node N
	For  time.Duration
}

func (DiskStall) drawRandom(d dice) Fault { return DiskStall{d.drawNode(), d.drawDuration() / 2} }

func (f DiskStall) injectInto(w *target) bool {
	d := w.machineAt(f.Node).disk
	d.stalledUntil = w.now + int64(f.For)
	return true
}

// DiskError fails the next write.
type DiskError struct{ Node N }

func (DiskError) drawRandom(d dice) Fault { return DiskError{d.drawNode()} }

func (f DiskError) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.daemon == nil {
		return false
	}
	m.disk.broken = true
	return true
}

// DiskFull fails every write for a while.
type DiskFull struct {
	Node N
	For  time.Duration
}

func (DiskFull) drawRandom(d dice) Fault { return DiskFull{d.drawNode(), d.drawDuration() / 2} }

func (f DiskFull) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.disk.full {
		return false
	}
	d := m.disk
	d.full = true
	w.undoAfter(f, f.For, func() { d.full = false })
	return true
}

// WallJump moves a wall clock.
type WallJump struct {
	Node N
	By   time.Duration
}

func (WallJump) drawRandom(d dice) Fault {
	return WallJump{d.drawNode(), time.Duration(uniformDelay(d.Rand, -1000*time.Hour, 1000*time.Hour)).Truncate(time.Second)}
}

func (f WallJump) injectInto(w *target) bool {
	w.machineAt(f.Node).clock.wall += int64(f.By)
	return true
}

// someShim returns the n-th running shim of a machine, modulo their number, or nil.
func (w *target) someShim(node, n N) *shimProc {
	m := w.machineAt(node)
	if m == nil {
		return nil
	}
	var live []*shimProc
	m.dirs.Scan(func(_ string, d *vmDir) bool {
		if d.shim != nil {
			live = append(live, d.shim)
		}
		return true
	})
	if len(live) == 0 {
		return nil
	}
	return live[int(n)%len(live)]
}

// FaultNames returns the faults and mishaps that must all occur in a soak.
func FaultNames() []string {
	return slices.Concat(mishapNames, []string{"Behind", "Lapse", "QuorumOnly", "WriteError"}, staleMessageNames, movedServerNames, faultNames)
}

func faultName(f Fault) string { return reflect.TypeOf(f).Name() }

func strikeName(f Fault) string {
	switch f.(type) {
	case Mishap, Ask:
		return ""
	}
	return faultName(f)
}
