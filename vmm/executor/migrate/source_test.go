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

// fakeMigrator is a hypervisor without disks, whose guest is ready for the switchover at once.
type fakeMigrator struct {
	Migrator
	phase Phase
	calls []string
}

func (f *fakeMigrator) BeginSend() <-chan struct{}          { return nil }
func (f *fakeMigrator) EndSend(stays bool)                  { f.calls = append(f.calls, fmt.Sprint("stays=", stays)) }
func (f *fakeMigrator) ForbidResume()                       { f.calls = append(f.calls, "forbid") }
func (f *fakeMigrator) RemoveMirrors(context.Context) error { return nil }
func (f *fakeMigrator) Progress(context.Context) (Progress, error) {
	return Progress{Phase: f.phase}, nil
}
func (f *fakeMigrator) SwitchOver(context.Context) error      { return f.enter(Completed, "switch") }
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

func TestGuestLeavesOnlyAfterOfferIsRecorded(t *testing.T) {
	for want, offerErr := range map[string]error{
		"send forbid offer switch stays=false": nil,
		"send forbid offer cancel stays=true":  errors.New("disk full"),
	} {
		dir := drivertest.SocketDir(t)
		f := &fakeMigrator{}
		target, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, "in")})
		if err != nil {
			t.Fatal(err)
		}
		defer target.Close()
		err = NewSource(f, Config{
			Socket: filepath.Join(dir, "out"),
			OpenStream: func(context.Context, string) (Stream, error) {
				return net.DialUnix("unix", nil, target.Addr().(*net.UnixAddr))
			},
			RecordOffer: func(context.Context) error {
				f.calls = append(f.calls, "offer")
				return offerErr
			},
			Alive: func() bool { return true }, OnProgress: func(Progress) {}, OnStep: func(string) {},
		}).Run(t.Context())
		if got := strings.Join(f.calls, " "); got != want || !errors.Is(err, offerErr) {
			t.Errorf("calls %q and error %v, want %q and %v", got, err, want, offerErr)
		}
	}
}
