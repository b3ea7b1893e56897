package vm

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// StartCmd is 'blixard start'.
type StartCmd struct {
	Names       []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Attach      bool     `short:"a" help:"Show the output of the program, and exit with its exit code."`
	Interactive bool     `short:"i" help:"Also send standard input to the program."`
	NewDisks    []string `placeholder:"DISK" help:"Give up these missing disks, and start with new ones. Asks first."`
}

func (*StartCmd) LocalNode() session.Demand { return session.Demand{Policy: session.StartIfExists} }

func (c *StartCmd) Run(s *session.Session) error {
	if len(c.NewDisks) > 0 {
		if err := s.Confirm(fmt.Sprintf("Give up %s of %s, and start with new disks?", strings.Join(c.NewDisks, ", "),
			strings.Join(c.Names, ", "))); err != nil {
			return err
		}
	}
	if c.Attach || c.Interactive {
		return c.startAttached(s)
	}
	return s.ChangeAll(c.Names, nil, func(id, name string) (*session.Change, error) {
		old, err := s.GetVM(name)
		if err != nil {
			return nil, err
		}
		await := docker.HasEnded(old) && canAwaitProgram(s, old)
		vm, err := c.start(s, id, old, await)
		if err != nil {
			return nil, err
		}
		return startChange(s, "start", vm, len(c.Names) > 1, await), nil
	})
}

// start requests the start of a VM. A VM of 'blixard create' stays stopped if no host can run it.
func (c *StartCmd) start(s *session.Session, requestID string, old *blixardv1.VM, awaitClient bool) (*blixardv1.VM, error) {
	vm, err := s.API.VM.StartVM(s.Context(), &blixardv1.StartVMRequest{RequestId: requestID, Name: old.Name, NewDisks: c.NewDisks, AwaitClient: awaitClient})
	if err == nil && awaitClient {
		err = stopUnlessPlaced(s, vm)
	}
	return vm, explainRefusedStart("start", old.Name, err)
}

// explainRefusedStart adds the name of the VM to a refusal, and removes the field of its spec, which the command line lacks.
func explainRefusedStart(what, name string, err error) error {
	detail := client.ErrorDetail(err)
	// This is a question about the wording: a sentence that has the name already should not get it twice.
	namesVM := slices.Contains(strings.Fields(strings.ReplaceAll(detail.GetMessage(), ":", "")), name)
	if detail == nil || !strings.HasPrefix(detail.Field, "spec.") && (namesVM || connect.CodeOf(err) != connect.CodeFailedPrecondition) {
		return err
	}
	f := *failure.AsFailure(err)
	f.What = fmt.Sprintf("can't %s %s: %s", what, name, detail.Message)
	if isPortRefusal(err) {
		f.Next = otherPortAdvice.ReplaceAllString(f.Next, "$0 with 'blixard vm update "+name+" -p HOST:GUEST'")
	}
	return &f
}

// isPortRefusal reports whether the cluster has refused a published port of a spec.
func isPortRefusal(err error) bool {
	return strings.Contains(client.ErrorDetail(err).GetField(), ".ports[")
}

// otherPortAdvice is the beginning of the cluster's advice for a refused port.
var otherPortAdvice = regexp.MustCompile(`^use (another|a higher) port`)

// stopUnlessPlaced stops a started VM again if it gets no host, so that it doesn't start later unattended.
func stopUnlessPlaced(s *session.Session, vm *blixardv1.VM) error {
	if err := awaitHost(s, vm, true); err != nil {
		_, stopErr := s.API.VM.StopVM(s.Context(), &blixardv1.StopVMRequest{Name: vm.Name, Uid: vm.Uid})
		return cmp.Or(stopErr, err)
	}
	return nil
}

func (c *StartCmd) startAttached(s *session.Session) error {
	if len(c.Names) > 1 {
		return failure.Usagef("--attach and --interactive require exactly one name")
	}
	vm, err := s.GetVM(c.Names[0])
	if err != nil {
		return err
	}
	if vm.EffectiveSpec.GetBoot().GetProgram() == nil {
		return &failure.Failure{Code: failure.ExitUsage, What: "the VM " + vm.Name + " does not run a container image", Next: "blixard vm console " + vm.Name}
	}
	if docker.HasEnded(vm) {
		old := vm
		if err := s.RunChange(func(id string) (err error) { vm, err = c.start(s, id, old, true); return err }); err != nil {
			return err
		}
	}
	if vm, err = s.AwaitVM("start", vm, session.VMStarted); err != nil {
		return err
	}
	warnAboutNetwork(s, vm, "")
	return runInForeground(s, vm, streams{input: c.Interactive})
}

// canAwaitProgram reports whether the command waits for the program of a VM, and not only for its boot.
// The wait requires the right to attach.
func canAwaitProgram(s *session.Session, vm *blixardv1.VM) bool {
	if !s.Flags.Wait || vm.EffectiveSpec.GetBoot().GetProgram() == nil {
		return false
	}
	if slices.ContainsFunc(vm.EffectiveSpec.Shares, func(share *blixardv1.Share) bool { return isClosedShare(s, share) }) {
		return false
	}
	right := "exec"
	if len(vm.EffectiveSpec.Shares)+len(vm.EffectiveSpec.Devices) > 0 {
		right = "reach-host"
	}
	r, err := s.API.Access.CheckAccess(s.Context(), &blixardv1.CheckAccessRequest{Verb: right})
	return err == nil && r.Allowed
}

func startChange(s *session.Session, what string, vm *blixardv1.VM, several, awaitsClient bool) *session.Change {
	change := s.NewVMChange(what, vm, several, session.VMStarted)
	change.Finish = func() error {
		if awaitsClient {
			if err := awaitProgram(s, vm); err != nil {
				return err
			}
		}
		now, _ := s.GetVM(vm.Name) // the hosts report their ports only after the request
		if several {
			warnAboutNetwork(s, now, vm.Name+": ")
		} else if !s.Format.IsTable() { // the table of one VM has these notes
			warnAboutNetwork(s, now, "")
		}
		return nil
	}
	return change
}

// warnAboutNetwork prints the network warnings of a VM, which may be nil.
func warnAboutNetwork(s *session.Session, vm *blixardv1.VM, prefix string) {
	for _, note := range vmview.NetworkWarnings(vm) {
		fmt.Fprintf(s.Err, "Warning: %s%s.\n", prefix, note)
	}
}

// GraceFlag is the flag of the commands that shut down a guest.
type GraceFlag struct {
	Time *uint `short:"t" placeholder:"SECONDS" help:"Time to shut down before the VM is killed, at most 600 (default: its --stop-timeout)."`
}

// grace returns the value of the flag, or nil, and gives the session that much more time.
func (f GraceFlag) grace(s *session.Session) *durationpb.Duration {
	if f.Time == nil {
		return nil
	}
	grace := time.Duration(min(*f.Time, 1e6)) * time.Second
	s.ExtendTimeout(grace + time.Minute)
	return durationpb.New(grace)
}

// StopCmd is 'blixard stop'.
type StopCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	GraceFlag
}

func (c *StopCmd) Run(s *session.Session) error {
	return s.ChangeVMs("stop", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return stopVM(s, &blixardv1.StopVMRequest{RequestId: id, Name: name, StopGrace: c.grace(s)})
	}, session.Until(session.VMStopped))
}

// stopVM requests a stop. A VM with --rm whose program has just ended needs none.
func stopVM(s *session.Session, request *blixardv1.StopVMRequest) (*blixardv1.VM, error) {
	vm, err := s.API.VM.StopVM(s.Context(), request)
	if connect.CodeOf(err) == connect.CodeFailedPrecondition {
		if now, _ := s.GetVM(request.Name); now.GetSpec().GetDeleteAfterEnd() && now.DesiredState == blixardv1.DesiredState_DESIRED_STATE_DELETED {
			return now, nil
		}
	}
	return vm, err
}

// RestartCmd is 'blixard restart'.
type RestartCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	GraceFlag
}

func (c *RestartCmd) Run(s *session.Session) error {
	return s.ChangeAll(c.Names, nil, func(id, name string) (*session.Change, error) {
		old, err := s.GetVM(name)
		if err != nil {
			return nil, err
		}
		await := (old.Status.Node != "" || docker.HasEnded(old)) && canAwaitProgram(s, old)
		vm, err := s.API.VM.RestartVM(s.Context(), &blixardv1.RestartVMRequest{RequestId: id, Name: name, StopGrace: c.grace(s), AwaitClient: await})
		if err == nil && await {
			err = stopUnlessPlaced(s, vm)
		}
		if err != nil {
			return nil, explainRefusedStart("restart", name, err)
		}
		return startChange(s, "restart", vm, len(c.Names) > 1, await), nil
	})
}

// KillCmd is 'blixard kill'.
type KillCmd struct {
	Names  []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Signal string   `short:"s" default:"KILL" placeholder:"SIGNAL" help:"Signal for the main program, by name or number (default KILL)."`
}

func (c *KillCmd) Run(s *session.Session) error {
	signal := abi.ParseSignal(c.Signal)
	if signal == 0 {
		return failure.Usagef("--signal %s: want a signal such as HUP, SIGUSR1 or 15", c.Signal)
	}
	return s.ChangeAll(c.Names, nil, func(id, name string) (*session.Change, error) {
		vm, err := s.GetVM(name)
		switch {
		case err != nil:
			return nil, err
		case docker.HasEnded(vm):
			return nil, &failure.Failure{Code: failure.ExitConflict, What: "the VM " + name + " is not running"}
		case signal != syscall.SIGKILL:
			_, err := s.API.Guest.SignalVM(s.Context(), &blixardv1.SignalVMRequest{Name: name, Uid: vm.Uid, Signal: c.Signal})
			return session.Completed(vmview.Result(vm, len(c.Names) > 1)), err
		}
		if vm, err = stopVM(s, &blixardv1.StopVMRequest{RequestId: id, Name: name, Uid: vm.Uid, StopGrace: durationpb.New(0)}); err != nil {
			return nil, err
		}
		return s.NewVMChange("kill", vm, len(c.Names) > 1, session.VMStopped), nil
	})
}

// PauseCmd is 'blixard pause'.
type PauseCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *PauseCmd) Run(s *session.Session) error {
	return s.ChangeVMs("pause", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return s.API.VM.PauseVM(s.Context(), &blixardv1.PauseVMRequest{RequestId: id, Name: name})
	}, session.Until(session.VMPaused))
}

// ResumeCmd is 'blixard unpause'.
type ResumeCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *ResumeCmd) Run(s *session.Session) error {
	return s.ChangeVMs("resume", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return s.API.VM.ResumeVM(s.Context(), &blixardv1.ResumeVMRequest{RequestId: id, Name: name})
	}, session.Until(session.VMStarted))
}
