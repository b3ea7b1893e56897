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
	"maps"
	"os"
	"path/filepath"
	"slices"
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
	program := a.GetSpec().GetProcess()
	if program == nil {
		return nil, errors.New("the spec has no program (process.argv)")
	}
	if len(program.Argv) == 0 || !filepath.IsAbs(program.Argv[0]) {
		return nil, errors.New("process.argv[0] must be an absolute path on the host")
	}

	for name, value := range program.Env {
		invalidName := name == "" || strings.ContainsAny(name, "=\x00")
		if invalidName || strings.Contains(value, "\x00") {
			return nil, fmt.Errorf("process.env has an invalid name or value: %.80q", name)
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
	// Without a PID namespace, the program's children could survive the lease, while the cluster starts a
	// second instance.
	if !d.PIDNamespace && b.Assignment.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
		return driver.Command{}, errors.New("this host can't create PID namespaces, so it can't end all processes of a program; " +
			"the host starts the program as soon as the cluster has recorded this")
	}

	workDir := b.Dir.WorkDir()
	if err := os.MkdirAll(workDir, 0o700); err != nil {
		return driver.Command{}, fmt.Errorf("create the working directory: %w", err)
	}

	return driver.Command{
		Argv:         b.Assignment.GetSpec().GetProcess().Argv,
		Env:          environment(b),
		Dir:          workDir,
		Output:       b.Dir.ConsoleLog(),
		PIDNamespace: d.PIDNamespace,
	}, nil
}

// environment returns the program's variables as NAME=VALUE, sorted. The spec overrides the defaults.
func environment(b driver.Boot) []string {
	values := map[string]string{
		"PATH":            "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"BLIXARD_NAME":    b.Assignment.Name,
		"BLIXARD_UID":     b.Instance.UID,
		"BLIXARD_ATTEMPT": fmt.Sprint(b.Instance.Attempt),
	}
	maps.Copy(values, b.Assignment.GetSpec().GetProcess().Env)

	var env []string
	for name, value := range values {
		env = append(env, name+"="+value)
	}
	slices.Sort(env)
	return env
}

// OpenMonitor reports once whether the plain process is paused or running, and returns a monitor that controls it.
func (Driver) OpenMonitor(dir driver.Dir, onState func(driver.State)) driver.Monitor {
	tree, err := driver.ReadProcessTree(dir.Run)
	if err == nil && tree.IsStopped() {
		onState(driver.Paused)
	} else {
		onState(driver.Running)
	}
	return monitor{dir}
}

type monitor struct{ dir driver.Dir }

func (mon monitor) RequestStop(ctx context.Context, vmShim *shimclient.Shim) error {
	// A stopped process handles SIGTERM only after it has been resumed.
	resumeErr := mon.Resume(ctx)
	killErr := vmShim.Kill(ctx, syscall.SIGTERM)
	return errors.Join(resumeErr, killErr)
}

func (mon monitor) Pause(context.Context) error { return mon.signalAll(syscall.SIGSTOP) }

func (mon monitor) Resume(context.Context) error { return mon.signalAll(syscall.SIGCONT) }

func (mon monitor) signalAll(sig syscall.Signal) error {
	tree, err := driver.ReadProcessTree(mon.dir.Run)
	if err != nil {
		return err
	}
	return tree.Signal(sig)
}

func (monitor) ClassifyExit(e shim.Exit, _ bool) *vmm.Exit {
	if e.Signal != 0 {
		return &vmm.Exit{
			Code:    driver.SignalCode(e.Signal),
			Reason:  vocab.Exited,
			Message: "the program was ended by the signal that asked it to stop",
		}
	}
	return &vmm.Exit{
		Code:    int32(e.Code),
		Reason:  vocab.Exited,
		Message: fmt.Sprintf("the program ended with exit code %d", e.Code),
	}
}

func (monitor) Close() {}
