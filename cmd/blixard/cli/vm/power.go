package vm

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// StartCmd is 'blixard start'.
type StartCmd struct {
	Names       []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Attach      bool     `short:"a" help:"Show the output of the program, and exit with its exit code."`
	Interactive bool     `short:"i" help:"Also send standard input to the program."`
	NewDisks    []string `placeholder:"DISK" help:"Give up these missing disks, and start with new ones. Asks first."`

	// HasPresentFiles means that the caller has renewed the uploads.
	HasPresentFiles bool `kong:"-"`
}

func (*StartCmd) LocalNode() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartIfExists}
}

func (c *StartCmd) Run(cli *cmdclient.Client) error {
	if len(c.NewDisks) > 0 {
		question := fmt.Sprintf("Give up %s of %s, and start with new disks?",
			strings.Join(c.NewDisks, ", "), strings.Join(c.Names, ", "))
		if err := cli.Confirm(question); err != nil {
			return err
		}
	}

	uploads := renewal{cli: cli, isDone: c.HasPresentFiles}
	if c.Attach || c.Interactive {
		return uploads.finish(c.startAttached(cli, &uploads))
	}

	several := len(c.Names) > 1
	order := cmdclient.NewStartOrder(cli.Context(), cli.API, c.Names)
	err := cli.ChangeAll(order.Names, nil, func(id, name string) (*cmdclient.Change, error) {
		old, err := cli.GetVM(name)
		if err != nil {
			return nil, err
		}
		if docker.HasEnded(old) {
			uploads.renew(old)
		}

		awaitClient := docker.HasEnded(old) && !order.MayBeAwaited(name) && canAwaitProgram(cli, old)
		vm, err := c.start(cli, id, old, awaitClient)
		if err != nil {
			return nil, err
		}
		return startChange(cli, "start", vm, several, awaitClient), nil
	})
	return uploads.finish(err)
}

// start requests the start of a VM. A VM of 'blixard create' stays stopped if no host can run it.
func (c *StartCmd) start(cli *cmdclient.Client, requestID string, old *blixardv1.VM, awaitClient bool) (*blixardv1.VM, error) {
	request := &blixardv1.StartVMRequest{RequestId: requestID, Name: old.Name, NewDisks: c.NewDisks, AwaitClient: awaitClient}
	vm, err := cli.API.VM.StartVM(cli.Context(), request)
	if client.ErrorDetail(err).GetMessageKey() == text.DiskMayReturn.Name {
		vm, err = startAfterStop(cli, old, request)
	}
	if err != nil {
		return nil, explainRefusedStart("start", old.Name, err)
	}

	if awaitClient {
		if err := stopUnlessPlaced(cli, old, vm); err != nil {
			return nil, explainRefusedStart("start", old.Name, err)
		}
	}
	return vm, nil
}

// startAfterStop stops a VM whose host still tries to start it, and then repeats the request for new disks.
func startAfterStop(cli *cmdclient.Client, old *blixardv1.VM, request *blixardv1.StartVMRequest) (*blixardv1.VM, error) {
	vm, err := cli.API.VM.StopVM(cli.Context(), &blixardv1.StopVMRequest{Name: old.Name, Uid: old.Uid})
	if err != nil {
		return nil, err
	}
	if _, err := cli.AwaitVM("stop", vm, cmdclient.VMStopped); err != nil {
		return nil, err
	}

	// The cluster remembers the refusal under the id of the first request.
	err = cli.Change(cli.Context(), func(id string) (err error) {
		request.RequestId = id
		vm, err = cli.API.VM.StartVM(cli.Context(), request)
		return err
	})
	return vm, err
}

// explainRefusedStart adds the name of the VM to a refusal, and removes the field of its spec, which the command line lacks.
func explainRefusedStart(what, name string, err error) error {
	detail := client.ErrorDetail(err)
	if detail == nil {
		return err
	}

	// A message that has the name already should not get it twice.
	lacksName := !slices.Contains(detail.MessageArgs, name)
	needsName := connect.CodeOf(err) == connect.CodeFailedPrecondition && lacksName
	isAboutSpec := strings.HasPrefix(detail.Field, "spec.")
	if !isAboutSpec && !needsName {
		return err
	}

	explained := *failure.AsFailure(err)
	explained.What = fmt.Sprintf("can't %s %s: %s", what, name, detail.Message)
	if isPortRefusal(err) {
		explained.Next += "; 'blixard vm update " + name + " -p HOST:GUEST' changes the port"
	}
	return &explained
}

// isPortRefusal reports whether the cluster has refused a published port of a spec.
func isPortRefusal(err error) bool {
	return strings.Contains(client.ErrorDetail(err).GetField(), ".ports[")
}

// stopUnlessPlaced stops a started VM again if it gets no host, so that it doesn't start later unattended.
// old is the VM before the command.
func stopUnlessPlaced(cli *cmdclient.Client, old, vm *blixardv1.VM) error {
	// A VM that ran may have just lost its host, and must start as soon as another one is available.
	if !docker.HasEnded(old) {
		return nil
	}

	refusal := awaitHost(cli, vm, func(obstacleKeys []string) string { return adviseUpdate(vm.Name, obstacleKeys) })
	if refusal == nil {
		return nil
	}
	refusal.What += " " + vm.Name

	if _, err := cli.API.VM.StopVM(cli.Context(), &blixardv1.StopVMRequest{Name: vm.Name, Uid: vm.Uid}); err != nil {
		return err
	}
	return refusal
}

func (c *StartCmd) startAttached(cli *cmdclient.Client, uploads *renewal) error {
	if len(c.Names) > 1 {
		return failure.Usagef("--attach and --interactive require exactly one name")
	}
	vm, err := cli.GetVM(c.Names[0])
	if err != nil {
		return err
	}
	if vm.EffectiveSpec.GetBoot().GetProgram() == nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "the VM " + vm.Name + " does not run a container image",
			Next: "blixard vm console " + vm.Name,
		}
	}

	if docker.HasEnded(vm) {
		uploads.renew(vm)
		awaitClient := !bootspec.IsContainerName(vm.Name)
		ended := vm
		err := cli.RunChange(func(id string) (err error) {
			vm, err = c.start(cli, id, ended, awaitClient)
			return err
		})
		if err != nil {
			return err
		}
	}
	vm, err = cli.AwaitVM("start", vm, cmdclient.VMStarted)
	if err != nil {
		return err
	}

	warnAboutNetwork(cli, vm, noPrefix)
	return runInForeground(cli, vm, streams{input: c.Interactive})
}

// canAwaitProgram reports whether the command waits for the program of a VM, and not only for its boot.
// The wait requires the right to attach.
func canAwaitProgram(cli *cmdclient.Client, vm *blixardv1.VM) bool {
	spec := vm.EffectiveSpec
	if !cli.Flags.Wait || spec.GetBoot().GetProgram() == nil {
		return false
	}
	if bootspec.IsContainerName(vm.Name) { // the host reports the start of its program
		return false
	}
	for _, share := range spec.Shares {
		if isClosedShare(cli, share) {
			return false
		}
	}

	right := "exec"
	if vm.Project != "" {
		right = "deploy"
	}
	if len(spec.Shares) > 0 || len(spec.Devices) > 0 {
		right = "reach-host"
	}
	access, err := cli.API.Access.CheckAccess(cli.Context(), &blixardv1.CheckAccessRequest{Verb: right})
	return err == nil && access.Allowed
}

// startChange returns the change that waits for the start of a VM, and with awaitsClient for that of its program.
func startChange(cli *cmdclient.Client, what string, vm *blixardv1.VM, several, awaitsClient bool) *cmdclient.Change {
	change := cli.NewVMChange(what, vm, several, cmdclient.VMStarted)
	change.Finish = func() error {
		if awaitsClient {
			if err := awaitProgram(cli, vm); err != nil {
				return err
			}
		}

		now, _ := cli.GetVM(vm.Name) // the hosts report their ports only after the request
		if failure := now.GetStatus().GetKernel().GetFailure(); failure != "" {
			fmt.Fprintf(cli.Err, "Warning: %s is not patched: %s\n", vm.Name, output.OneLine(failure))
		}
		if several {
			warnAboutNetwork(cli, now, vm.Name+": ")
		} else if !cli.Format.IsTable() { // the table of one VM has these notes
			warnAboutNetwork(cli, now, noPrefix)
		}
		return nil
	}
	return change
}

// noPrefix is for warnings that need not name their VM.
const noPrefix = ""

// warnAboutNetwork prints the network warnings of a VM, which may be nil.
func warnAboutNetwork(cli *cmdclient.Client, vm *blixardv1.VM, prefix string) {
	for _, note := range vmview.NetworkWarnings(vm) {
		fmt.Fprintf(cli.Err, "Warning: %s%s.\n", prefix, note)
	}
}

// GraceFlag is the flag of the commands that shut down a guest.
type GraceFlag struct {
	Time *uint `short:"t" placeholder:"SECONDS" help:"Time to shut down before the VM is killed, at most 600 (default: its --stop-timeout)."`
}

// grace returns the value of the flag, or nil, and gives the client that much more time.
func (f GraceFlag) grace(cli *cmdclient.Client) *durationpb.Duration {
	if f.Time == nil {
		return nil
	}

	const maxSeconds = 1e6 // prevents an overflow
	grace := time.Duration(min(*f.Time, maxSeconds)) * time.Second
	cli.ExtendTimeout(grace + time.Minute)
	return durationpb.New(grace)
}

// StopCmd is 'blixard stop'.
type StopCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	GraceFlag
}

func (c *StopCmd) Run(cli *cmdclient.Client) error {
	return cli.ChangeVMs("stop", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return stopVM(cli, &blixardv1.StopVMRequest{RequestId: id, Name: name, StopGrace: c.grace(cli)})
	}, cmdclient.Until(cmdclient.VMStopped))
}

// stopVM requests a stop. A VM with --rm whose program has just ended needs none.
func stopVM(cli *cmdclient.Client, request *blixardv1.StopVMRequest) (*blixardv1.VM, error) {
	vm, err := cli.API.VM.StopVM(cli.Context(), request)
	if connect.CodeOf(err) != connect.CodeFailedPrecondition {
		return vm, err
	}

	now, _ := cli.GetVM(request.Name) // without the VM, the refusal stands
	if now.GetSpec().GetDeleteAfterEnd() && now.DesiredState == blixardv1.DesiredState_DESIRED_STATE_DELETED {
		return now, nil
	}
	return vm, err
}

// RestartCmd is 'blixard restart'.
type RestartCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	GraceFlag

	// HasPresentFiles means that the caller has renewed the uploads.
	HasPresentFiles bool `kong:"-"`
}

func (c *RestartCmd) Run(cli *cmdclient.Client) error {
	order := cmdclient.NewStartOrder(cli.Context(), cli.API, c.Names)
	uploads := renewal{cli: cli, isDone: c.HasPresentFiles}
	err := cli.ChangeAll(order.Names, nil, func(id, name string) (*cmdclient.Change, error) {
		old, err := cli.GetVM(name)
		if err != nil {
			return nil, err
		}
		uploads.renew(old)
		return c.restart(cli, order, id, old)
	})
	return uploads.finish(err)
}

func (c *RestartCmd) restart(cli *cmdclient.Client, order cmdclient.StartOrder, requestID string, old *blixardv1.VM) (*cmdclient.Change, error) {
	name := old.Name
	waitsForHost := old.Status.Node == "" && !docker.HasEnded(old)
	awaitClient := !waitsForHost && !order.MayBeAwaited(name) && canAwaitProgram(cli, old)

	request := &blixardv1.RestartVMRequest{RequestId: requestID, Name: name, StopGrace: c.grace(cli), AwaitClient: awaitClient}
	vm, err := cli.API.VM.RestartVM(cli.Context(), request)
	if err != nil {
		return nil, explainRefusedStart("restart", name, err)
	}
	if awaitClient {
		if err := stopUnlessPlaced(cli, old, vm); err != nil {
			return nil, explainRefusedStart("restart", name, err)
		}
	}

	several := len(c.Names) > 1
	return startChange(cli, "restart", vm, several, awaitClient), nil
}

// KillCmd is 'blixard kill'.
type KillCmd struct {
	Names  []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Signal string   `short:"s" default:"KILL" placeholder:"SIGNAL" help:"Signal for the main program, by name or number (default KILL)."`
}

func (c *KillCmd) Run(cli *cmdclient.Client) error {
	signal := abi.ParseSignal(c.Signal)
	if signal == 0 {
		return failure.Usagef("--signal %s: want a signal such as HUP, SIGUSR1 or 15", c.Signal)
	}

	several := len(c.Names) > 1
	return cli.ChangeAll(c.Names, nil, func(id, name string) (*cmdclient.Change, error) {
		vm, err := cli.GetVM(name)
		if err != nil {
			return nil, err
		}
		if docker.HasEnded(vm) {
			return nil, &failure.Failure{Code: failure.ExitConflict, What: "the VM " + name + " is not running"}
		}

		if signal != syscall.SIGKILL {
			_, err := cli.API.Guest.SignalVM(cli.Context(), &blixardv1.SignalVMRequest{Name: name, Uid: vm.Uid, Signal: c.Signal})
			return cmdclient.Completed(vmview.Result(vm, several)), err
		}

		// SIGKILL is a stop without a grace period.
		vm, err = stopVM(cli, &blixardv1.StopVMRequest{RequestId: id, Name: name, Uid: vm.Uid, StopGrace: durationpb.New(0)})
		if err != nil {
			return nil, err
		}
		return cli.NewVMChange("kill", vm, several, cmdclient.VMStopped), nil
	})
}

// PauseCmd is 'blixard pause'.
type PauseCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *PauseCmd) Run(cli *cmdclient.Client) error {
	return cli.ChangeVMs("pause", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return cli.API.VM.PauseVM(cli.Context(), &blixardv1.PauseVMRequest{RequestId: id, Name: name})
	}, cmdclient.Until(cmdclient.VMPaused))
}

// ResumeCmd is 'blixard unpause'.
type ResumeCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *ResumeCmd) Run(cli *cmdclient.Client) error {
	return cli.ChangeVMs("resume", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return cli.API.VM.ResumeVM(cli.Context(), &blixardv1.ResumeVMRequest{RequestId: id, Name: name})
	}, cmdclient.Until(cmdclient.VMStarted))
}
