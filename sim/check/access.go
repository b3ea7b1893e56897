package check

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
)

// accessChecker checks that a request is executed exactly if it has the role that it needs. An invitation admits
// one key, and a forged message has no effect.
type accessChecker struct {
	commands map[string]*logv1.Command // by principal and request id
	model    *rightsModel
}

const notForged = "a forged message has no effect"

func (ck *accessChecker) subscribe(w *env) {
	ck.model = newRightsModel(w.World)
	w.eachGeneration(func() { ck.commands = map[string]*logv1.Command{} })
	on(w, func(e world.RequestAccepted) { ck.onRequest(e.Command) })
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon.Machine, &e.Output) })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, e.Changes) })
}

func (ck *accessChecker) onRequest(cmd *logv1.Command) {
	if cmd != nil {
		ck.commands[requestKey(cmd)] = cmd
	}
}

// acceptedCommand returns the client's command that an entry has executed without an error, or nil.
func (ck *accessChecker) acceptedCommand(entry []cluster.Change) *logv1.Command {
	for i := range entry {
		if answer := newAnswerIn(&entry[i]); answer != nil && answer.Response.GetError() == nil {
			return ck.commands[answer.Key]
		}
	}
	return nil
}

// onStep looks for the answer of a server to a forged Raft message.
func (ck *accessChecker) onStep(w *env, m *world.Machine, out *core.Output) {
	for i := range out.Messages {
		if m.Server && out.Messages[i].Raft.GetTerm() >= world.ForgedTerm {
			w.FailRun(notForged, "%s has the term of a traitor", m.Name)
		}
	}
}

func (ck *accessChecker) onEntry(w *env, entry []cluster.Change) {
	if auditEvent := ck.acceptedCommand(entry).GetRecordAuditEvent(); auditEvent != nil && !hasEventOf(entry, auditEvent) {
		w.FailRun("an audited access has an event", "%v has none", auditEvent)
	}

	for i := range entry {
		switch record := entry[i].Record.(type) {
		case *logv1.Node:
			if record.Host.GetFacts().GetVersion() == world.Forged || record.Address == world.Forged {
				w.FailRun(notForged, "%s has the facts that a traitor has reported", record.Name)
			}
		case projectResource:
			if why := wrongProject(w.before, w.before.Get(entry[i].Key), record, ck.acceptedCommand(entry)); why != "" {
				w.FailRun(ProjectIsKept, "%s %s", entry[i].Key, why)
			}
		case *logv1.DedupeRecord:
			if strings.HasPrefix(record.Key, world.Forged) {
				w.FailRun(notForged, "the command of a traitor is in the log at %d", record.Index)
			}
			if cmd := ck.commands[record.Key]; cmd != nil && record.Index == entry[i].Index {
				w.checks["access"]++
				ck.model.OnAnswer(w.before, cmd, record.Response, w.records.newestWallTime(w))
			}
		}
	}
}

func hasEventOf(entry []cluster.Change, auditEvent *logv1.RecordAuditEventOp) bool {
	return slices.ContainsFunc(entry, func(change cluster.Change) bool {
		event, _ := change.Record.(*logv1.Event)
		if strings.Contains(auditEvent.Kind.String(), "EXPORT") {
			return vocab.TypeOf(event) == vocab.EventDataExported && event.Principal == auditEvent.Principal
		}
		return vocab.TypeOf(event) == vocab.EventVMEntered && event.Principal == auditEvent.Principal && event.VmUid == auditEvent.VmUid
	})
}
