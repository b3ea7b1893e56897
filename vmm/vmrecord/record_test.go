package vmrecord

import (
	"errors"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

var (
	host     = shim.Host{ID: "1", Generation: 1, Boot: "01234567-89ab-cdef-0123-456789abcdef", Epoch: 3}
	instance = shim.Instance{UID: "1-1", Generation: 1, Index: 7, Attempt: 2}

	shortLease = Lease{logv1.LeaseClass_LEASE_CLASS_SHORT, 15_000, 3, PagePath("/run", host, 15_000)}
	longLease  = Lease{logv1.LeaseClass_LEASE_CLASS_LONG, 3_600_000, 3, PagePath("/run", host, 3_600_000)}

	errDisk = errors.New("input/output error")
)

func succeeds(Record) error { return nil }
func fails(Record) error    { return errDisk }

func started() Record {
	return Record{Instance: instance, RunGeneration: 1, Lease: shortLease, Boot: "first"}
}

func TestAdoptFollowsLeaseOfShim(t *testing.T) {
	for name, c := range map[string]struct {
		next, wantNext *Lease
		page           string
		want           Lease
	}{
		"without a pending change the lease stays":       {page: shortLease.Page, want: shortLease},
		"a change that the shim lacks stays pending":     {next: &longLease, page: shortLease.Page, want: shortLease, wantNext: &longLease},
		"a change that the shim has applied is recorded": {next: &longLease, page: longLease.Page, want: longLease},
		"an unrecorded change is adopted from the shim":  {page: longLease.Page, want: longLease},
		"a shim without a page has no lease":             {want: Lease{Class: logv1.LeaseClass_LEASE_CLASS_NONE}},
	} {
		stored := started()
		stored.Next = c.next
		state := &shim.State{Instance: instance, Page: c.page, Host: host}
		r, _ := Adopt(Found{Stored: &stored, Traces: Traces{InRunDir: true}, Shim: state, ShimResponds: true})
		if r.Lease != c.want || r.Next != c.wantNext {
			t.Errorf("%s: the lease is %+v, and the next one %+v", name, r.Lease, r.Next)
		}
	}
}

func TestAdoptFindsFate(t *testing.T) {
	earlier := instance
	earlier.Attempt--
	for name, c := range map[string]struct {
		found      Found
		want       Fate
		wantReason vocab.VMReason
	}{
		"a process without a run directory is alive": {found: Found{BootID: "first", Traces: Traces{StateLock: errDisk}}, want: Alive},
		"the run directory has the exit":             {found: Found{BootID: "first", Start: &shim.Start{Instance: instance}}, want: JustEnded},
		"the start file of an earlier attempt":       {found: Found{BootID: "first", Start: &shim.Start{Instance: earlier}}, want: Down},
		"a reboot has ended the instance":            {found: Found{BootID: "second"}, want: Down, wantReason: vocab.HostRestarted},
	} {
		c.found.Stored = new(started())
		r, fate := Adopt(c.found)

		var reason vocab.VMReason
		if r.Exit != nil {
			reason = r.Exit.Reason
		}
		if fate != c.want || reason != c.wantReason {
			t.Errorf("%s: the fate is %d, and the reason %q", name, fate, reason)
		}
	}
}

// The guest may have been handed over before the loss, however many daemons have stored the substitute since.
func TestLostRecordNeverResumesGuest(t *testing.T) {
	found := Found{UID: instance.UID, Start: &shim.Start{Instance: instance}, Traces: Traces{InRunDir: true}}
	for daemon := range 2 {
		r, _ := Adopt(found)
		if r.CheckResume() == nil {
			t.Errorf("daemon %d may resume the guest", daemon)
		}
		r.isRebuilt = false // the file lacks it
		found.Stored = &r
	}
}

func TestFailedWriteChangesNothing(t *testing.T) {
	for name, change := range map[string]func(*Record) error{
		"BeginRebind":   func(r *Record) error { return r.BeginRebind(longLease, fails) },
		"CommitRestore": func(r *Record) error { return r.CommitRestore(fails) },
		"Offer":         func(r *Record) error { return r.Offer(10, 5, fails) },
		"HandOver":      func(r *Record) error { return r.HandOver(9, fails) },
		"HandOverDisks": func(r *Record) error { return r.HandOverDisks(9, fails) },
		"TakeOver":      func(r *Record) error { return r.TakeOver(fails) },
	} {
		before := started()
		before.Offered = 9
		before.Restoring = 4
		before.Incoming = true
		after := before
		if err := change(&after); !errors.Is(err, errDisk) || after != before {
			t.Errorf("%s returns %v, and leaves %+v", name, err, after)
		}
	}
}

func TestHandOverNeedsOpenOffer(t *testing.T) {
	for name, voidOffer := range map[string]func(*Record){
		"the instance has ended": func(r *Record) { r.NoteEnd(nil, true) },
		"the guest has stayed":   func(r *Record) { r.WithdrawOffer() },
	} {
		r := started()
		if err := r.Offer(9, 0, succeeds); err != nil {
			t.Fatal(err)
		}
		voidOffer(&r)
		if err := r.HandOver(9, succeeds); !errors.Is(err, ErrNotOffered) {
			t.Errorf("%s, and HandOver returns %v", name, err)
		}
	}
}

func TestOpenRebindIsReportedWithLooserLease(t *testing.T) {
	r := started()
	if err := r.BeginRebind(longLease, succeeds); err != nil {
		t.Fatal(err)
	}
	if report := r.ReportAlive(Guest{}); report.Lease != longLease.Class || report.PendingLeaseMs != longLease.Ms {
		t.Errorf("before the answer: %+v", report)
	}

	r.SettleRebind(shim.State{Page: shortLease.Page, Host: host})
	if report := r.ReportAlive(Guest{}); report.Lease != shortLease.Class || report.PendingLeaseMs != 0 {
		t.Errorf("after a refusal: %+v", report)
	}
}

func TestNextAttemptInheritsRestoreButNoHandover(t *testing.T) {
	previous := started()
	previous.Restored = 4
	previous.HandedOver = 9

	next := previous.NextAttempt(vmm.Action{Verb: vmm.Start, Instance: instance}, "/run", "second")
	if next.Restored != 4 || next.HandedOver != 0 || next.NeverRan {
		t.Errorf("the next record is %+v", next)
	}
}
