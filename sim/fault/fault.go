package fault

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/sim/world"
)

// A Fault is a failure that can be injected into a world. Faults are plain values: String
// prints one as (Isolate n2 40s), and Parse reads that back.
type Fault interface {
	// inject applies the fault, and returns false if it has no suitable target.
	inject(w *target) bool
}

// drawable is a fault that seeds draw.
type drawable interface {
	Fault
	// draw returns a fault of the same type with random parameters.
	draw(d drawer) Fault
}

// kinds has a value of each fault that seeds draw. A new fault goes last, so that existing seeds keep their runs.
var kinds = []drawable{
	Isolate{}, Split{}, Bridge{}, Partial{}, OneWay{}, Clog{}, Capacity{}, Crash{}, Pause{}, Freeze{}, PowerLoss{}, ShimKill{},
	ShimPause{}, GuestCrash{}, GuestReboot{}, GuestSick{}, GuestIll{}, GuestDiskFull{}, DiskSlow{}, DiskStall{}, DiskError{},
	DiskFull{}, WallJump{}, MoveServers{}, CloneServer{}, Clone{}, Echo{}, Reproposal{}, Settle{}, Relabel{}, Suspend{}, Reboot{},
	HostFull{}, Upgrade{}, Rolling{}, Join{}, Leave{}, Replace{}, Namesake{}, Evict{}, Confirmed{}, Corrupt{}, Cordoned{}, Drained{},
	NixCollect{}, Traitor{}, Readdress{}, BrokenShutdown{}, BlockTunnel{}, GuestBootChange{}, RouterCrash{},
	Promoted{}, Demoted{}, Substitute{}, Haste{}, DatabaseLost{}, HostHung{},
	CopyShrinks{}, CopyGoesBack{}, CopyRots{}, BadBlock{}, CopySlow{}, CopyHostile{},
	Outage{}, AllCrash{}, Unanswered{}, Restart{}, Lag{}, GuestsGrow{},
	BlockPorts{}, ClaimAddress{},
	SlowCommit{}, Comeback{}, ReusedID{}, NixWipe{},
	SyncsSlow{}, FreezerBroken{}, Broken{}, BadLink{},
	OldServiceStarts{}, Unblock{},
}

// Names has the names of kinds, in the same order.
var Names = func() (names []string) {
	for _, k := range kinds {
		names = append(names, nameOf(k))
	}
	return names
}()

// String prints a fault.
func String(f Fault) string {
	if s, ok := f.(fmt.Stringer); ok {
		return s.String()
	}

	v := reflect.ValueOf(f)
	fields := []string{v.Type().Name()}
	for i := range v.NumField() {
		switch x := v.Field(i).Interface().(type) {
		case world.Number:
			fields = append(fields, fmt.Sprintf("n%d", x))
		default:
			fields = append(fields, fmt.Sprint(x))
		}
	}
	return "(" + strings.Join(fields, " ") + ")"
}

// Parse reads what String prints.
func Parse(s string) (Fault, error) {
	inner := strings.TrimPrefix(strings.TrimSpace(s), "(")
	inner = strings.TrimSuffix(inner, ")")
	fields := strings.Fields(inner)
	if len(fields) == 0 {
		return nil, fmt.Errorf("fault %q: want (Name field ...)", s)
	}

	parse := parseKind
	switch {
	case slices.Contains(world.FailpointNames, fields[0]):
		parse = parseFailpoint
	case fields[0] == "Call":
		parse = parseCall
	}

	f, err := parse(fields)
	if err != nil {
		return nil, fmt.Errorf("fault %q: %w", s, err)
	}
	return f, nil
}

// parseKind reads one of kinds: the name of its type, and then a word for each field.
func parseKind(fields []string) (Fault, error) {
	name := fields[0]
	args := fields[1:]
	kind := slices.Index(Names, name)
	if kind < 0 {
		return nil, fmt.Errorf("there is no %s", name)
	}

	structType := reflect.TypeOf(kinds[kind])
	if len(args) != structType.NumField() {
		return nil, fmt.Errorf("%s has %d fields", name, structType.NumField())
	}

	value := reflect.New(structType).Elem()
	for i, arg := range args {
		if err := parseField(value.Field(i), arg); err != nil {
			return nil, fmt.Errorf("field %s: %w", structType.Field(i).Name, err)
		}
	}
	return value.Interface().(Fault), nil
}

// parseNumber reads a number such as n2.
func parseNumber(text string) (world.Number, error) {
	n, err := strconv.Atoi(strings.TrimPrefix(text, "n"))
	return world.Number(n), err
}

func parseField(v reflect.Value, field string) error {
	switch v.Interface().(type) {
	case world.Number:
		n, err := parseNumber(field)
		v.SetInt(int64(n))
		return err
	case time.Duration:
		d, err := time.ParseDuration(field)
		v.SetInt(int64(d))
		return err
	case bool:
		b, err := strconv.ParseBool(field)
		v.SetBool(b)
		return err
	case int:
		n, err := strconv.Atoi(field)
		v.SetInt(int64(n))
		return err
	}
	v.SetString(field)
	return nil
}

// Required returns the faults and failpoints that must all occur in a soak.
func Required() []string {
	return slices.Concat(world.FailpointNames, []string{"Ambush", "Meddling", "Behind", "GuestThawed", "Lapse", "MachineReachable", "ProposalStruck", "QuorumOnly", "StandbyVotes", "WriteError"},
		staleMessageNames, movedServerNames, Names)
}

// nameOf returns the name of a fault's type, such as Isolate.
func nameOf(f Fault) string { return reflect.TypeOf(f).Name() }

// KindOf is like nameOf, but returns "" for failpoints and calls.
func KindOf(f Fault) string {
	switch f.(type) {
	case Failpoint, Call:
		return ""
	}
	return nameOf(f)
}
