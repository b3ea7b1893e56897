package migrate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/driver/drivertest"
)

var errBroken = errors.New("broken")

// fakeMigrator is a hypervisor without disks, whose guest is ready for the switchover at once.
type fakeMigrator struct {
	Migrator
	phase Phase
	calls []string
	// lastStep, if positive, is the number of queries after SwitchOver at which the transfer fails by itself.
	lastStep int
}

func (f *fakeMigrator) BeginSend() <-chan struct{}          { return nil }
func (f *fakeMigrator) EndSend(stays bool)                  { f.calls = append(f.calls, fmt.Sprint("stays=", stays)) }
func (f *fakeMigrator) ForbidResume()                       { f.calls = append(f.calls, "forbid") }
func (f *fakeMigrator) RemoveMirrors(context.Context) error { return nil }
func (f *fakeMigrator) Progress(context.Context) (Progress, error) {
	if f.phase == Copying && f.lastStep > 0 {
		f.lastStep--
		if f.lastStep == 0 {
			f.phase = Inactive
		}
	}
	return Progress{Phase: f.phase}, nil
}

func (f *fakeMigrator) SwitchOver(context.Context) error {
	if f.lastStep > 0 {
		return errors.Join(f.enter(Copying, "switch"), errBroken)
	}
	return f.enter(Completed, "switch")
}
func (f *fakeMigrator) CancelMigration(context.Context) error { return f.enter(Inactive, "cancel") }

func (f *fakeMigrator) SendTo(_ context.Context, socket string) error {
	c, err := net.Dial("unix", socket)
	if err != nil {
		return err
	}
	return errors.Join(c.Close(), f.enter(PreSwitchover, "send"))
}

func (f *fakeMigrator) enter(p Phase, call string) error {
	f.phase = p
	f.calls = append(f.calls, call)
	return nil
}

// run migrates the guest. RecordOffer returns offerErr.
func (f *fakeMigrator) run(t *testing.T, offerErr error) error {
	dir := drivertest.SocketDir(t)
	target, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, "in")})
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()

	return NewSource(f, Config{
		Socket:     filepath.Join(dir, "out"),
		ListDrives: func(context.Context) ([]string, error) { return nil, nil },
		OpenStream: func(context.Context, string) (Stream, error) {
			return net.DialUnix("unix", nil, target.Addr().(*net.UnixAddr))
		},
		RecordOffer: func(context.Context) error {
			f.calls = append(f.calls, "offer")
			return offerErr
		},
		Alive: func() bool { return true }, OnProgress: func(Progress) {}, OnStep: func(string) {},
	}).Run(t.Context())
}

func TestGuestLeavesOnlyAfterOfferIsRecorded(t *testing.T) {
	for want, offerErr := range map[string]error{
		"send forbid offer switch stays=false": nil,
		"send forbid offer cancel stays=true":  errors.New("disk full"),
	} {
		f := &fakeMigrator{}
		err := f.run(t, offerErr)
		if got := strings.Join(f.calls, " "); got != want || !errors.Is(err, offerErr) {
			t.Errorf("calls %q and error %v, want %q and %v", got, err, want, offerErr)
		}
	}
}

// QEMU 7.2 can abort after a cancellation in that step.
func TestLastStepOfTransferIsNotCancelled(t *testing.T) {
	f := &fakeMigrator{lastStep: 3}
	err := f.run(t, nil)

	const want = "send forbid offer switch stays=true"
	if got := strings.Join(f.calls, " "); got != want || !errors.Is(err, ErrNotMigrated) {
		t.Errorf("calls %q and error %v, want %q", got, err, want)
	}
}
