package report

import (
	"fmt"
	"io"
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world"
)

// Follow writes a line for each change of a record whose name matches, with the fields that have changed.
// The first line of a record, and the first after a restore, has all fields.
func Follow(w *world.World, names *regexp.Regexp, out io.Writer) {
	followChanges(w, names, func(_ string, _ namedRecord, description string) {
		fmt.Fprintf(out, "%12s      %s\n", trace.FormatTime(w.Now), description)
	})
}

// followChanges calls report for each change of a record whose name matches. For a deletion, record is the last version.
func followChanges(w *world.World, names *regexp.Regexp, report func(key string, record namedRecord, description string)) {
	f := &follower{names: names, known: map[string]namedRecord{}}
	world.Observe(w, func(world.RestoreBegun) { clear(f.known) })
	world.Observe(w, func(e world.EntryApplied) {
		for _, change := range e.Changes {
			record, fields := f.apply(change)
			if len(fields) > 0 {
				report(change.Key, record, fmt.Sprintf("entry %d, %s: %s", change.Index, record.GetName(), strings.Join(fields, " ")))
			}
		}
	})
}

type namedRecord interface {
	proto.Message
	GetName() string
}

// A follower has the latest version of each record whose name matches.
type follower struct {
	names *regexp.Regexp
	known map[string]namedRecord // by key
}

// apply stores a change, and returns its record and the changed fields. It returns no fields for a record
// that is not followed.
func (f *follower) apply(change cluster.Change) (namedRecord, []string) {
	old := f.known[change.Key]
	record, _ := change.Record.(namedRecord)

	if record != nil && f.names.MatchString(record.GetName()) {
		f.known[change.Key] = record
		before := record.ProtoReflect().New()
		if old != nil {
			before = old.ProtoReflect()
		}
		return record, changedFields("", before, record.ProtoReflect())
	}

	if old == nil {
		return nil, nil
	}
	delete(f.known, change.Key)
	return old, []string{"deleted"}
}

// changedFields returns the fields of after that differ from before, and "-name" for each cleared one.
// The result omits the counters that change with every write.
func changedFields(prefix string, before, after protoreflect.Message) (list []string) {
	fields := after.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		name := string(field.Name())
		isCounter := name == "revision" || name == "desired_revision" || name == "sequence" || strings.HasSuffix(name, "_time")
		isUnchanged := before.Has(field) == after.Has(field) && before.Get(field).Equal(after.Get(field))
		if isCounter || isUnchanged {
			continue
		}

		isSingleMessage := field.Message() != nil && field.Cardinality() != protoreflect.Repeated
		isListOfSameLength := field.Message() != nil && field.IsList() && before.Get(field).List().Len() == after.Get(field).List().Len()
		switch {
		case !after.Has(field):
			list = append(list, "-"+prefix+name)
		case isSingleMessage && before.Has(field):
			list = append(list, changedFields(prefix+name+".", before.Get(field).Message(), after.Get(field).Message())...)
		case isListOfSameLength:
			list = append(list, changedElements(prefix+name, before.Get(field).List(), after.Get(field).List())...)
		default: // a message with only this field prints its name and value
			alone := after.New()
			alone.Set(field, after.Get(field))
			list = append(list, prefix+fmt.Sprint(alone.Interface()))
		}
	}
	return list
}

// changedElements is changedFields for two lists of messages with the same length.
func changedElements(name string, before, after protoreflect.List) (list []string) {
	for i := range after.Len() {
		list = append(list, changedFields(fmt.Sprintf("%s[%d].", name, i), before.Get(i).Message(), after.Get(i).Message())...)
	}
	return list
}
