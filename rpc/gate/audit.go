package gate

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
)

const (
	// auditTimeout is how long an audited access waits for its event. Guests must stay reachable without a quorum.
	auditTimeout = 2 * time.Second
	// auditRetry is the pause between two attempts to store an event.
	auditRetry = time.Second
	// maxUnrecordedEvents limits the accesses whose events wait for a quorum.
	maxUnrecordedEvents = 1000
	// consoleAuditWindow is how long the input of a console counts as one access. Each key is a request of its own.
	consoleAuditWindow = 10 * time.Minute
)

// Auditor records who enters which VM, and who gets an export: at once in the log of this server,
// and as an event when the cluster has a quorum.
type Auditor struct {
	changes *Submitter
	log     *slog.Logger
	// stopping is closed when the server stops.
	stopping <-chan struct{}
	// unrecorded has an element for each event that is under way.
	unrecorded chan struct{}

	mu sync.Mutex
	// consoles has the beginnings of the present accesses.
	consoles map[consoleUser]time.Time
	// exports has the present windows.
	exports map[exportKey]exportWindow
}

type consoleUser struct{ principal, vmUID string }

// NewAuditor returns the Auditor of a node, which retries events until stopping is closed.
func NewAuditor(changes *Submitter, log *slog.Logger, stopping <-chan struct{}) *Auditor {
	return &Auditor{
		changes:    changes,
		log:        log,
		stopping:   stopping,
		unrecorded: make(chan struct{}, maxUnrecordedEvents),
		consoles:   map[consoleUser]time.Time{},
		exports:    map[exportKey]exportWindow{},
	}
}

// Begin completes an audit event with the caller in ctx and the time, and records it. After an error, the caller must not enter.
func (v *Auditor) Begin(ctx context.Context, event *logv1.RecordAuditEventOp) error {
	return v.record(ctx, event, func() {
		v.log.Info("a user enters a VM", "user", event.Principal, "vm", event.Name, "kind", event.Kind.String())
		if event.Kind == logv1.AuditKind_AUDIT_KIND_CONSOLE {
			v.rememberConsole(consoleUser{event.Principal, event.VmUid}, time.Now())
		}
	})
}

// record refuses an audited access, or calls onAdmitted and then stores its event.
func (v *Auditor) record(ctx context.Context, event *logv1.RecordAuditEventOp, onAdmitted func()) error {
	caller := CallerOf(ctx)
	now := time.Now()
	event.Principal = caller.Name
	event.WallTime = now.UnixNano()

	if err := v.changes.budgets.spend(caller.Principal, 0, now); err != nil {
		return err
	}

	// Other users must not be able to lock an admin out during an emergency. The log still has that access.
	isQueued := v.enqueue()
	if !isQueued && caller.Role != logv1.Role_ROLE_ADMIN {
		return apierr.Unavailable("this server can't record this access, because too many events wait for a quorum",
			"use another server, or restore the quorum: see 'blixard cluster status'")
	}

	onAdmitted()
	if !isQueued {
		return nil
	}

	stored := make(chan struct{})
	go func() {
		v.storeEvent(context.WithoutCancel(ctx), event)
		<-v.unrecorded
		close(stored)
	}()
	if v.changes.store.Status().Quorum {
		select {
		case <-stored:
		case <-time.After(auditTimeout):
		}
	}
	return nil
}

// enqueue takes a place for an event, and reports whether one was free.
func (v *Auditor) enqueue() bool {
	select {
	case v.unrecorded <- struct{}{}:
		return true
	default:
		return false
	}
}

// storeEvent repeats one request until it has an answer. The server sends it, because the user may be removed by then.
func (v *Auditor) storeEvent(ctx context.Context, event *logv1.RecordAuditEventOp) {
	store := v.changes.store
	server := CallerOf(AsServer(ctx, store.Identity()))
	change := &backend.Change{}
	for {
		change.Err = nil
		change.Command = &logv1.Command{Principal: server.Name, Credential: server.Credential, Op: &logv1.Command_RecordAuditEvent{RecordAuditEvent: event}}
		store.Execute(ctx, change)
		if !isOutcomeUnknown(change.Err) {
			break
		}

		select {
		case <-v.stopping:
			return
		case <-time.After(auditRetry):
		}
	}

	if change.Err != nil {
		v.log.Warn("an access has no event", "user", event.Principal, "kind", event.Kind.String(), "name", event.Name, "error", change.Err)
	}
}

// IsAtConsole reports whether the caller in ctx has lately begun an audited access to the console of a VM.
func (v *Auditor) IsAtConsole(ctx context.Context, vmUID string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return time.Since(v.consoles[consoleUser{CallerOf(ctx).Name, vmUID}]) < consoleAuditWindow
}

func (v *Auditor) rememberConsole(user consoleUser, now time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	maps.DeleteFunc(v.consoles, func(_ consoleUser, began time.Time) bool { return now.Sub(began) >= consoleAuditWindow })
	v.consoles[user] = now
}
