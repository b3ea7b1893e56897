package report

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world"
)

// Follow writes each log entry that changes a record whose name matches: its command, and the fields that have changed.
// The first line of a record, and the first after a restore, has all fields.
func Follow(w *world.World, names *regexp.Regexp, out io.Writer) {
	followEntries(w, func(entry *logEntry) {
		changes := slices.DeleteFunc(entry.changes, func(c recordChange) bool { return !names.MatchString(c.record.GetName()) })
		if len(changes) == 0 {
			return
		}

		fmt.Fprintf(out, "%12s      %s\n", trace.FormatTime(entry.at), trace.NameNodes(entry.title, w.MachineName))
		for _, change := range changes {
			fmt.Fprintf(out, "%12s        %s\n", "", trace.NameNodes(change.String(), w.MachineName))
		}
	})
}

// A logEntry is a committed entry, with its effects on the records that have a name.
type logEntry struct {
	at        int64
	title     string         // the index and the command
	isRequest bool           // of a user
	changes   []recordChange // one for each record
	events    []*logv1.Event
}

// A recordChange has all writes of one entry to one record.
type recordChange struct {
	key    string
	record namedRecord // for a deletion, the last version
	fields []string    // in the order of the writes
}

func (c recordChange) String() string {
	return readable(kindAndName(c.record) + ": " + strings.Join(c.fields, " "))
}

type namedRecord interface {
	proto.Message
	GetName() string
}

// kindAndName returns a text such as "volume data", because records of different kinds may have the same name.
func kindAndName(record namedRecord) string {
	kind := string(record.ProtoReflect().Descriptor().Name())
	if !strings.HasPrefix(kind, "VM") {
		kind = strings.ToLower(strings.TrimPrefix(kind, "Cluster"))
	}
	return kind + " " + record.GetName()
}

// A follower has the latest version of each record with a name.
type follower struct {
	known map[string]namedRecord // by key
	names map[string]string      // by uid, also of deleted records
}

// followEntries calls report for each entry that the newest state applies.
func followEntries(w *world.World, report func(*logEntry)) {
	f := &follower{known: map[string]namedRecord{}, names: map[string]string{}}
	world.Observe(w, func(world.RestoreBegun) { clear(f.known) })

	// Several leaders may decide an entry with the same index, and only its term shows which was committed.
	type position struct{ index, term uint64 }
	commands := map[position]*logv1.Command{}
	world.Observe(w, func(e world.Decided) { commands[position{e.Decision.Index, e.Decision.Term}] = e.Decision.Command })

	world.Observe(w, func(e world.EntryApplied) {
		entry := &logEntry{at: w.Now}
		for _, change := range e.Changes {
			f.apply(change, entry)
		}

		applied := position{e.Changes[0].Index, w.Newest.Meta.GetAppliedTerm()}
		entry.title = fmt.Sprintf("entry %d: %s", applied.index, f.describeCommand(commands[applied]))
		entry.isRequest = commands[applied].GetPrincipal() != ""
		delete(commands, applied)
		report(entry)
	})
}

// apply stores a change, and adds it to its entry.
func (f *follower) apply(change cluster.Change, entry *logEntry) {
	old := f.known[change.Key]
	switch record := change.Record.(type) {
	case *logv1.Removed: // a tombstone for watches, which repeats the name of a deleted record
	case *logv1.Event:
		entry.events = append(entry.events, record)

	case namedRecord:
		f.known[change.Key] = record
		if withUID, ok := record.(interface{ GetUid() string }); ok {
			f.names[withUID.GetUid()] = record.GetName()
		}

		before := record.ProtoReflect().New()
		if old != nil {
			before = old.ProtoReflect()
		}
		entry.add(recordChange{change.Key, record, changedFields("", before, record.ProtoReflect())})

	case nil:
		if old != nil {
			delete(f.known, change.Key)
			entry.add(recordChange{change.Key, old, []string{"deleted"}})
		}
	}
}

// add merges a change with the earlier ones of the same record.
func (e *logEntry) add(change recordChange) {
	if len(change.fields) == 0 || change.record.GetName() == "" {
		return
	}

	i := slices.IndexFunc(e.changes, func(earlier recordChange) bool { return earlier.key == change.key })
	if i < 0 {
		e.changes = append(e.changes, change)
		return
	}
	change.fields = slices.Concat(e.changes[i].fields, change.fields)
	e.changes[i] = change
}

// quotedUID matches a uid in a printed command.
var quotedUID = regexp.MustCompile(`"\d+-\d+[^"]*"`)

// describeCommand returns the operation of a command, with the name after each uid. cmd may be nil.
func (f *follower) describeCommand(cmd *logv1.Command) string {
	if cmd.GetOp() == nil {
		return "no operation, as for a change of the voters"
	}

	line := quotedUID.ReplaceAllStringFunc(fmt.Sprint(&logv1.Command{Op: cmd.Op}), func(quoted string) string {
		if name := f.names[strings.Trim(quoted, `"`)]; name != "" {
			return quoted + "(" + name + ")"
		}
		return quoted
	})
	if cmd.Principal != "" {
		line = cmd.Principal + " requests " + line
	}
	if cmd.GetHostReport() != nil {
		line = reportCounters.ReplaceAllString(line, "")
	}
	return readable(line)
}

var (
	// reportCounters matches the long numbers that each report of a host repeats.
	reportCounters = regexp.MustCompile(` +(boot_id:"[^"]*"|sequence:\d+)`)
	quotedValue    = regexp.MustCompile(`"([^"\\]|\\.)*"`)
	// digest matches a SHA-256. The group is enough to tell two apart.
	digest = regexp.MustCompile(`\b([0-9a-f]{8})[0-9a-f]{56}\b`)
)

// readable returns printed fields with sentences in place of markers, with short digests, and without binary values, such as keys.
func readable(fields string) string {
	return quotedValue.ReplaceAllStringFunc(fields, func(value string) string {
		value = trace.ExpandMarkers(value)
		if strings.Contains(value, `\x`) {
			return "(bytes)"
		}
		return digest.ReplaceAllString(value, "$1...")
	})
}

var counters = []string{"revision", "change_revision", "desired_revision", "sequence"}

// changedFields returns the fields of after that differ from before, and "-name" for each cleared one.
// The result omits the counters that change with every write.
func changedFields(prefix string, before, after protoreflect.Message) (list []string) {
	fields := after.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		name := string(field.Name())
		isCounter := slices.Contains(counters, name) || strings.HasSuffix(name, "_time")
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
