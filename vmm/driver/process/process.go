// Package process runs a plain program in place of a VM, as the daemon's user and without isolation.
//
// The program's output is the console, and SIGTERM is the power button. The program is paused by
// sending SIGSTOP to it and its descendants. SIGKILL, and therefore lease expiry, also works on stopped
// processes.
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
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// Driver runs plain programs.
type Driver struct {
	// PIDNamespace gives each program a PID namespace, so that its children end with it.
	PIDNamespace bool
}

var (
	_ driver.Driver  = Driver{}
	_ driver.Builder = Driver{}
)

// Version stands in for a hypervisor's version in the facts of a host.
const Version = "process: no isolation"

// RequiredArtifacts only validates the program and its environment, because a plain process needs no artifacts.
func (Driver) RequiredArtifacts(a *logv1.Assignment) ([]*blixardv1.ImageRef, error) {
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

// BuildVM does nothing, because a plain process runs a program that the host already has.
func (Driver) BuildVM(context.Context, *logv1.Assignment, io.Writer) (*logv1.Runner, error) {
	return nil, nil
}

// PrepareCommand returns the command of a program that runs without a hypervisor.
func (d Driver) PrepareCommand(_ context.Context, b driver.Boot) (driver.Command, error) {
	p := b.Dir
	a := b.Assignment
	i := b.Instance
	if !d.PIDNamespace && a.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
		// The program's children could survive the lease, while the cluster starts a second instance.
		return driver.Command{}, errors.New("this host can't create PID namespaces, so it can't end all processes of a program; " +
			"the host starts the program as soon as the cluster has recorded this")
	}
	spec := a.GetSpec().GetProcess()
	env := map[string]string{
		"PATH":         "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"BLIXARD_NAME": a.Name, "BLIXARD_UID": i.UID, "BLIXARD_ATTEMPT": fmt.Sprint(i.Attempt),
	}
	for k, v := range spec.Env {
		env[k] = v
	}
	var environ []string
	for k, v := range env {
		environ = append(environ, k+"="+v)
	}
	sort.Strings(environ)
	dir := p.WorkDir()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return driver.Command{}, err
	}
	return driver.Command{Argv: spec.Argv, Env: environ, Dir: dir, Output: p.ConsoleLog(), PIDNamespace: d.PIDNamespace}, nil
}

// OpenSession reports once whether the plain process is paused or running, and returns a session that controls it.
func (Driver) OpenSession(p driver.Dir, onState func(driver.State)) driver.Session {
	tree, err := driver.ReadProcessTree(p.Run)
	if err == nil && tree.IsStopped() {
		onState(driver.Paused)
	} else {
		onState(driver.Running)
	}
	return session{p}
}

type session struct{ dir driver.Dir }

func (s session) RequestStop(ctx context.Context, sh *shimclient.Shim) error {
	return errors.Join(s.Resume(ctx), sh.Kill(ctx, syscall.SIGTERM))
}

func (s session) Pause(context.Context) error { return s.signalAll(syscall.SIGSTOP) }

func (s session) Resume(context.Context) error { return s.signalAll(syscall.SIGCONT) }

func (s session) signalAll(sig syscall.Signal) error {
	tree, err := driver.ReadProcessTree(s.dir.Run)
	if err != nil {
		return err
	}
	return tree.Signal(sig)
}

func (session) ClassifyExit(e shim.Exit, _ bool) *vmm.Exit {
	switch {
	case e.Signal != 0:
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: vocab.Exited, Message: "the program was ended by the signal that asked it to stop"}
	case e.Code == 0:
		return &vmm.Exit{Reason: vocab.Exited, Message: "the program ended with exit code 0"}
	}
	return &vmm.Exit{Code: int32(e.Code), Reason: vocab.Exited, Message: fmt.Sprintf("the program ended with exit code %d", e.Code)}
}

func (session) Close() {}
