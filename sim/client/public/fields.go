// Package public relates the messages of the log to those of the public API, without any code of package rpc.
//
// Simulated users decide on commands of the log, and [CallFor] returns the call with which a real user would ask for
// one. The real handler must turn that call into the same command. In the other direction, [Difference] compares a
// resource in an answer with its record.
//
// Two fields correspond if they have the same name apart from their units, so a new field is covered without a change here.
// The table renamed has the exceptions.
package public

import (
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
)

// renamed has the public names of the other fields of the log. An empty name means that a namesake is something else.
var renamed = map[string]protoreflect.Name{
	"Command.if_uid":               "uid",
	"Command.if_revision":          "revision",
	"UpdateVMOp.uid":               "",
	"DeleteVMOp.uid":               "",
	"DeleteVolumeOp.uid":           "",
	"DeleteVMOp.volumes":           "delete_volumes",
	"RollbackVMOp.spec_generation": "generation",
	"MigrateVMOp.to":               "node",
	"CancelMigrationOp.id":         "migration_id",
	"CreateVolumeOp.host":          "node",
	"VolumeSpec.copy_count":        "copies",
	"RecoverVolumeOp.from":         "node",
	"RepairVolumeOp.from":          "node",
	"TagImageOp.digest":            "uid",

	"Settings.kill_ms":          "kill_time",
	"Settings.drift_ppm":        "clock_drift_percent",
	"Settings.dedupe_window_ms": "request_retention",
	"Settings.catch_up_mib":     "catch_up_bytes_per_second",

	"VM.spec":                   "effective_spec",
	"VM.spec_generation":        "generation",
	"VMStatus.attempt":          "start_count",
	"VMStatus.failures":         "failure_count",
	"VMSnapshot.spec":           "vm_spec",
	"VMSnapshot.state":          "phase",
	"ArtifactRecord.size":       "size_bytes",
	"ArtifactRecord.references": "use_count",
	"Event.index":               "revision",
}

// A unit is the end of a name in the log, with its public form.
type unit struct {
	suffix, publicSuffix string
	convert              func(uint64) any
}

var units = []unit{
	{"_mib", "_bytes", func(n uint64) any { return n << 20 }},
	{"_ms", "", func(n uint64) any { return durationpb.New(time.Duration(n) * time.Millisecond).ProtoReflect() }},
	{"_milli", "", func(n uint64) any { return float64(n) / 1000 }},
	{"_ppm", "_percent", func(n uint64) any { return float64(n) / 10_000 }},
}

// A pair is a field of the log with its public counterpart, which may be nil.
type pair struct {
	log, public protoreflect.FieldDescriptor
	unit        *unit
}

// knownPairs caches pairsOf. A process has only one world at a time.
var knownPairs = map[[2]protoreflect.MessageDescriptor][]pair{}

// pairsOf returns a pair for each field of a message of the log.
func pairsOf(log, public protoreflect.Message) []pair {
	key := [2]protoreflect.MessageDescriptor{log.Descriptor(), public.Descriptor()}
	pairs, isKnown := knownPairs[key]
	if !isKnown {
		fields := log.Descriptor().Fields()
		for i := range fields.Len() {
			pairs = append(pairs, newPair(fields.Get(i), public.Descriptor()))
		}
		knownPairs[key] = pairs
	}
	return pairs
}

func newPair(field protoreflect.FieldDescriptor, public protoreflect.MessageDescriptor) pair {
	p := pair{log: field}
	name := field.Name()
	for i := range units {
		if stem, ok := strings.CutSuffix(string(field.Name()), units[i].suffix); ok {
			p.unit = &units[i]
			name = protoreflect.Name(stem + p.unit.publicSuffix)
		}
	}
	if other, ok := renamed[shortName(field)]; ok {
		name = other
	}

	namesake := public.Fields().ByName(name)
	if namesake == nil || namesake.Cardinality() != field.Cardinality() {
		return p
	}
	if p.unit != nil || namesake.Kind() == field.Kind() {
		p.public = namesake
	}
	return p
}

// shortName returns the name of a field without its package, such as VM.spec.
func shortName(field protoreflect.FieldDescriptor) string {
	return string(field.FullName()[len(field.ParentFile().Package())+1:])
}

// hasParts reports whether the fields have messages of different types, whose fields form pairs again.
func (p pair) hasParts() bool {
	return p.log.Message() != nil && !p.log.IsMap() && p.log.Message() != p.public.Message()
}

// value returns the field of a message of the log, in the public unit.
func (p pair) value(log protoreflect.Message) protoreflect.Value {
	if p.unit == nil {
		return log.Get(p.log)
	}
	return protoreflect.ValueOf(p.unit.convert(log.Get(p.log).Uint()))
}

// fill copies the fields of a message of the log to a public one. It clears those that have no counterpart, unless they are implied.
func fill(public, log protoreflect.Message) {
	for _, p := range pairsOf(log, public) {
		switch {
		case !log.Has(p.log):
		case p.public == nil:
			if !implied[shortName(p.log)] {
				log.Clear(p.log)
			}
		case !p.hasParts():
			public.Set(p.public, p.value(log))
		case p.log.IsList():
			list := log.Get(p.log).List()
			for i := range list.Len() {
				fill(public.Mutable(p.public).List().AppendMutable().Message(), list.Get(i).Message())
			}
		default:
			fill(public.Mutable(p.public).Message(), log.Get(p.log).Message())
		}
	}
}

// A Filter selects public fields by their names, which are like VMStatus.phase, and by their values.
type Filter func(field string, shown protoreflect.Value) bool

// Difference describes the first field in which a public message differs from its record, or returns "". It leaves
// out the public fields for which skips is true. Both messages may be nil pointers.
func Difference(shown, stored proto.Message, skips Filter) string {
	public := shown.ProtoReflect()
	log := stored.ProtoReflect()
	for _, p := range pairsOf(log, public) {
		if p.public == nil || (!log.Has(p.log) && !public.Has(p.public)) {
			continue
		}
		got := public.Get(p.public)
		if skips(shortName(p.public), got) {
			continue
		}
		if why := p.difference(got, p.value(log), skips); why != "" {
			return why
		}
	}
	return ""
}

func (p pair) difference(got, want protoreflect.Value, skips Filter) string {
	switch {
	case !p.hasParts():
		if !got.Equal(want) {
			return fmt.Sprintf("%s is %v, want %v", shortName(p.public), got, want)
		}
		return ""
	case !p.log.IsList():
		return Difference(got.Message().Interface(), want.Message().Interface(), skips)
	case got.List().Len() != want.List().Len():
		return fmt.Sprintf("%s has %d elements, want %d", shortName(p.public), got.List().Len(), want.List().Len())
	}

	for i := range got.List().Len() {
		if why := Difference(got.List().Get(i).Message().Interface(), want.List().Get(i).Message().Interface(), skips); why != "" {
			return why
		}
	}
	return ""
}
