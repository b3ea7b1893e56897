package report

import (
	"fmt"
	"io"
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world"
)

// Follow writes a line for each change of a record whose name matches, with the fields that have changed.
// The first line of a record, and the first after a restore, has all fields.
func Follow(w *world.World, names *regexp.Regexp, out io.Writer) {
	type named interface {
		proto.Message
		GetName() string
	}
	known := map[string]named{} // by key
	world.Observe(w, func(world.RestoreBegun) { clear(known) })
	world.Observe(w, func(e world.EntryApplied) {
		for _, c := range e.Changes {
			old := known[c.Key]
			fields := []string{"deleted"}
			record, _ := c.Record.(named)
			switch {
			case record != nil && names.MatchString(record.GetName()):
				before := record.ProtoReflect().New()
				if old != nil {
					before = old.ProtoReflect()
				}
				fields = changedFields("", before, record.ProtoReflect())
				known[c.Key] = record
			case old != nil:
				record = old
				delete(known, c.Key)
			default:
				continue
			}
			if len(fields) > 0 {
				fmt.Fprintf(out, "%12s      entry %d, %s: %s\n", trace.FormatTime(w.Now), c.Index, record.GetName(), strings.Join(fields, " "))
			}
		}
	})
}

// changedFields returns the fields of after that differ from before, and "-name" for each cleared one.
// The result omits the counters that change with every write.
func changedFields(prefix string, before, after protoreflect.Message) (list []string) {
	fields := after.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch name := string(f.Name()); {
		case name == "revision" || name == "sequence" || strings.HasSuffix(name, "_time"):
		case before.Has(f) == after.Has(f) && before.Get(f).Equal(after.Get(f)):
		case !after.Has(f):
			list = append(list, "-"+prefix+name)
		case before.Has(f) && f.Message() != nil && f.Cardinality() != protoreflect.Repeated:
			list = append(list, changedFields(prefix+name+".", before.Get(f).Message(), after.Get(f).Message())...)
		default:
			alone := after.New()
			alone.Set(f, after.Get(f))
			list = append(list, prefix+fmt.Sprint(alone.Interface()))
		}
	}
	return list
}
