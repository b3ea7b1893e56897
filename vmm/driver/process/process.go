package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"syscall"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shims"
)

// Driver runs a plain program in place of a VM, as the daemon's user and without isolation. The
// output is the console, and SIGTERM is the power button. With a PID namespace, the program's
// children end with it.
type Driver struct{ PIDNamespace bool }

const Version = "process: no isolation"

func (Driver) RequiredArtifacts(a *logv1.Assignment) ([]*logv1.Artifact, error) {
	p := a.GetSpec().GetProcess()
	if p == nil {
		return nil, errors.New("the spec has no program (process.argv)")
	}
	if len(p.Argv) == 0 || !filepath.IsAbs(p.Argv[0]) {
		return nil, errors.New("process.argv[0] must be an absolute path on the host")
	}
	for k, v := range p.Env {
		if k == "" || strings.ContainsAny(k, "=\x00") || strings.ContainsRune(v, 0) {
			return nil, fmt.Errorf("process.env has an invalid name or value: %.80q", k)
		}
	}
	return nil, nil
}

func (Driver) BuildVM(context.Context, *logv1.Assignment, io.Writer) (*logv1.Runner, error) {
	return nil, nil
}

func (d Driver) PrepareCommand(_ context.Context, b driver.Boot) (driver.Command, error) {
	p, a, i := b.Dir, b.Assignment, b.Instance
	if !d.PIDNamespace && a.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
		// The program's children could survive the lease, while the cluster starts a second copy.
		return driver.Command{}, errors.New("this host can't create PID namespaces, so it can't end all processes of a program; it starts the program as soon as the cluster has recorded this")
	}
	spec := a.GetSpec().GetProcess()
	env := map[string]string{
		"PATH":         "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"BLIXARD_NAME": a.Name, "BLIXARD_UID": i.UID, "BLIXARD_ATTEMPT": fmt.Sprint(i.Attempt),
	}
	for k, v := range spec.Env {
		env[k] = v
	}
	var words []string
	for k, v := range env {
		words = append(words, k+"="+v)
	}
	sort.Strings(words)
	dir := driver.MachineDir(p)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return driver.Command{}, err
	}
	return driver.Command{Argv: spec.Argv, Env: words, Dir: dir, Output: p.ConsoleLog(), PIDNamespace: d.PIDNamespace}, nil
}

func (Driver) OpenSession(p driver.Dir, tell func(driver.State)) driver.Session {
	all, err := driver.ReadProcessTree(p.Run)
	if err == nil && all.IsStopped() {
		tell(driver.Paused)
	} else {
		tell(driver.Running)
	}
	return Session{p}
}

type Session struct{ place driver.Dir }

func (p Session) RequestStop(ctx context.Context, s *shims.Shim) error {
	return errors.Join(p.Resume(ctx), s.Kill(ctx, syscall.SIGTERM))
}

func (p Session) Pause(context.Context) error { return p.signalAll(syscall.SIGSTOP) }

func (p Session) Resume(context.Context) error { return p.signalAll(syscall.SIGCONT) }

func (p Session) signalAll(s syscall.Signal) error {
	all, err := driver.ReadProcessTree(p.place.Run)
	if err != nil {
		return err
	}
	return all.SignalAll(s)
}

func (Session) ClassifyExit(e shim.Exit, _ bool) *vmm.Exit {
	switch {
	case e.Signal != 0:
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: driver.Exited, Message: "it was ended by the signal that asked it to stop"}
	case e.Code == 0:
		return &vmm.Exit{Reason: driver.Exited, Message: "the program ended with exit code 0"}
	}
	return &vmm.Exit{Code: int32(e.Code), Reason: driver.Exited, Message: fmt.Sprintf("the program ended with exit code %d", e.Code)}
}

func (Session) Close() {}
