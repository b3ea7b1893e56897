package vm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// RunCmd is 'blixard run'.
type RunCmd struct {
	Words []string `arg:"" name:"image" passthrough:"partial" help:"The image, optionally followed by a command to run in it." predictor:"image"`

	Detach   bool     `short:"d" help:"Run the VM in the background, and print its name."`
	Attach   []string `short:"a" enum:"stdin,stdout,stderr,STDIN,STDOUT,STDERR" placeholder:"STREAM" help:"Connect only stdin, stdout or stderr. Repeatable."`
	SigProxy bool     `default:"true" help:"Send signals to the program (default true)."`
	Name     string   `placeholder:"NAME" help:"Name of the VM (default: two random words)."`

	Interactive bool   `short:"i" help:"Send standard input to the program."`
	Cidfile     string `placeholder:"FILE" help:"Write the name of the VM to a new file." predictor:"file"`
	Quiet       bool   `short:"q" help:"Show no progress."`

	SpecFlags

	// Base is a one-off that replaces the image, the command and the defaults, or is nil. The flags change it.
	Base *draft.VM `kong:"-"`
}

func (*RunCmd) LocalNode() cmdclient.Demand { return cmdclient.Demand{Policy: cmdclient.StartAlways} }

const dockerDefaults = "As in Docker, the defaults are --restart no and --stop-timeout 10."

func (*RunCmd) Help() string {
	return `Examples:

  blixard run -it debian:12
  blixard run -d --name web -p 8080:80 nginx
  blixard run --rm -v data:/data debian:12 ls /data

` + dockerDefaults + " " + oneOffDefault + "\n\n" +
		"The exit code is the program's, 125 for an error of Blixard, 126 if the program cannot be executed, or 127 if it does not exist."
}

func (*RunCmd) RunsProgram() {}

func (c *RunCmd) Run(t *output.Terminal, open cmdclient.Opener) error {
	if c.Detach && len(c.Attach) > 0 {
		return docker.Misuse{Failure: failure.Usagef("--attach can't be combined with --detach")}
	}
	if !c.Detach {
		if err := c.checkInput(t, c.Interactive); err != nil {
			return err
		}
	}

	cli, vm, err := c.prepareAndCreate(open, startsAtOnce)
	if err != nil {
		return err
	}
	warnAboutNetwork(cli, vm, noPrefix)
	warnWithoutCPUWeights(cli, vm)
	cli.WarnWithoutFailover(vm.GetEffectiveSpec().GetCopies())

	if !c.Detach {
		cli.WarnAboutFirewalls(vm)
		return runInForeground(cli, vm, c.streams())
	}
	if !cli.Flags.Wait {
		return showDetached(cli, vm)
	}

	if err := awaitProgram(cli, vm); err != nil {
		return err
	}
	cli.WarnAboutFirewalls(vm)
	if vmview.HasCopies(vm) {
		vm, err = cli.AwaitVM("copy", vm, cmdclient.VMCopied)
		if err != nil {
			return err
		}
	}
	return showDetached(cli, vm)
}

// awaitsStart reports whether the command waits until its VM runs.
func (c *RunCmd) awaitsStart(cli *cmdclient.Client) bool { return cli.Flags.Wait || !c.Detach }

func (c *RunCmd) streams() streams {
	return streams{
		input:       c.Interactive,
		noStdout:    !c.attaches("stdout"),
		noStderr:    !c.attaches("stderr"),
		keepSignals: !c.SigProxy,
	}
}

// attaches reports whether --attach selects a stream. Without the flag, all are selected.
func (c *RunCmd) attaches(stream string) bool {
	if len(c.Attach) == 0 {
		return true
	}
	return slices.ContainsFunc(c.Attach, func(given string) bool { return strings.EqualFold(given, stream) })
}

// CreateCmd is 'blixard create'.
type CreateCmd struct{ RunCmd }

func (*CreateCmd) Help() string {
	return "'blixard start' starts the VM. " + dockerDefaults + " " + oneOffDefault
}

func (c *CreateCmd) Run(open cmdclient.Opener) error {
	hasFlagsOfRun := c.Detach || len(c.Attach) > 0 || !c.SigProxy
	if hasFlagsOfRun {
		return failure.Usagef("--detach, --attach and --sig-proxy require 'blixard run'")
	}

	cli, vm, err := c.prepareAndCreate(open, staysStopped)
	if err != nil {
		return err
	}
	warnWithoutCPUWeights(cli, vm)
	return showVM(cli, vm)
}

// The values of the parameter stopped.
const (
	staysStopped = true
	startsAtOnce = false
)

// prepareAndCreate pulls the image and creates the VM. Unless the VM stays stopped, its boot is awaited.
// A failure leaves neither the VM nor a new volume.
func (c *RunCmd) prepareAndCreate(open cmdclient.Opener, stopped bool) (*cmdclient.Client, *blixardv1.VM, error) {
	d, err := c.draftVM() // before open, which may start a local cluster
	if err != nil {
		return nil, nil, err
	}
	cli, err := open()
	if err != nil {
		return nil, nil, err
	}
	cli.Quiet = c.Quiet

	if err := c.dropUnsupportedOneOff(cli, d); err != nil {
		return nil, nil, err
	}
	if err := c.complete(cli, d, realChange); err != nil {
		return nil, nil, err
	}
	if err := draft.CheckShares(cli, d.Name, d.Spec, d.Existing); err != nil {
		return nil, nil, err
	}
	if err := d.ResolveImages(cli); err != nil {
		return nil, nil, err
	}

	vm, err := c.createOrUndo(cli, d, stopped)
	return cli, vm, err
}

// createOrUndo is the part of prepareAndCreate that creates the VM, its volumes and the file of --cidfile.
func (c *RunCmd) createOrUndo(cli *cmdclient.Client, d *draft.VM, stopped bool) (*blixardv1.VM, error) {
	var created creation
	if err := c.createVM(cli, d, stopped, &created); err != nil {
		created.undo(cli)
		return nil, err
	}
	if c.Cidfile != "" {
		if err := writeNewFile(c.Cidfile, created.vm.Name); err != nil {
			created.undo(cli)
			return nil, fmt.Errorf("write --cidfile: %w", err)
		}
	}
	if stopped || !c.awaitsStart(cli) {
		return created.vm, nil
	}

	vm, err := awaitBoot(cli, created.vm)
	if err == nil {
		return vm, nil
	}

	// The user of --detach does not attend the VM anyway, so the cluster continues after the time limit.
	keepsVM := c.Detach && cli.IsTimeUp(err)
	if !keepsVM {
		created.undo(cli)
	}
	return nil, err
}

// draftVM returns the VM that the command line describes, with Docker's defaults.
func (c *RunCmd) draftVM() (*draft.VM, error) {
	if _, err := os.Lstat(c.Cidfile); err == nil {
		return nil, failure.Usagef("--cidfile %s: the file exists", c.Cidfile)
	}

	if c.Base != nil {
		err := c.apply(c.Base)
		c.Base.Spec.OneOff = true // also with ports
		return c.Base, err
	}

	image := &blixardv1.ContainerImage{KeepInput: c.Detach && c.Interactive}
	image.Reference, image.Args = splitCommand(c.Words)

	d := draft.New(cmp.Or(c.Name, randomName()))
	d.Spec.Source = &blixardv1.VMSpec_Image{Image: image}
	d.Spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	d.Spec.OneOff = true
	d.Spec.StopGrace = durationpb.New(10 * time.Second)

	if err := c.apply(d); err != nil {
		return nil, err
	}
	if d.Spec.GetImage() == nil {
		return nil, failure.Usagef("--set can't remove the image; 'blixard vm create' creates other kinds of VMs")
	}
	return d, validateEarly(d)
}

// showDetached prints the name of a VM, and what happens when its host is lost.
func showDetached(cli *cmdclient.Client, vm *blixardv1.VM) error {
	vm = cli.Rehearsed(vm)
	if cli.Format != output.FormatTable {
		return showVM(cli, vm)
	}

	name := vm.GetName()
	spec := vm.GetEffectiveSpec()
	host := strings.TrimSpace("the host " + vm.GetStatus().GetNode())
	switch {
	case spec.GetOneOff():
		fmt.Fprintf(cli.Err, "If %s fails or reboots, %s ends, and does not start again by itself (see --restart).\n", host, name)
	case spec.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		fmt.Fprintf(cli.Err, "If %s is lost, %s starts on another host, without the files that it has written.\n", host, name)
	case vmview.HasCopies(vm):
		fmt.Fprintf(cli.Err, "%s.\n", vmview.HostLossNote(vm))
	case len(spec.GetVolumes()) > 0:
		fmt.Fprintf(cli.Err, "If %s fails, %s is down until that host returns, because no other host has the volumes.\n", host, name)
	default:
		fmt.Fprintf(cli.Err, "If %s fails, %s stays off until that host returns (see --on-host-loss).\n", host, name)
	}

	_, err := fmt.Fprintln(cli.Out, name)
	return err
}

// runInForeground attaches to the program of a VM. Unless the user detaches, it returns when the
// VM has ended, so that the next command finds its name, ports and volumes free.
func runInForeground(cli *cmdclient.Client, vm *blixardv1.VM, connected streams) error {
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE) // 'blixard run ... | head' must stop the VM, too
	defer signal.Stop(brokenPipe)

	err := attachToVM(cli, vm, connected)
	policy := vm.GetEffectiveSpec().GetRestartPolicy()
	switch {
	case errors.Is(err, errDetached):
		fmt.Fprintf(cli.Err, "\n%s continues to run. 'blixard attach %[1]s' returns to it.\n", vm.GetName())
		return nil

	case errors.Is(err, errAbandoned) || hasTimedOut(cli, vm):
		endVM(cli, vm, stopFirst)

	case isStartFailure(err):
		endAfterFailedStart(cli, vm)

	case err != nil && !isProgramExit(err):
		return &failure.Failure{
			What: "lost the connection to the program in " + vm.GetName(),
			Why:  failure.AsFailure(err).Error(),
			Next: fmt.Sprintf("see 'blixard logs %s'; if the VM still runs, use 'blixard attach %[1]s'", vm.GetName()),
		}

	case !restartsAfter(policy, err):
		endVM(cli, vm, onlyWait)
	}
	return err
}

// hasTimedOut reports whether an explicit --timeout has passed. A program with a terminal has no time limit.
func hasTimedOut(cli *cmdclient.Client, vm *blixardv1.VM) bool {
	hasTerminal := vm.GetEffectiveSpec().GetBoot().GetProgram().GetTerminal()
	if cli.Flags.Timeout == nil || hasTerminal {
		return false
	}
	return !time.Now().Before(cli.Deadline())
}

// restartsAfter reports whether a policy may restart a program that has ended. exit is nil for a success.
func restartsAfter(policy blixardv1.RestartPolicy, exit error) bool {
	switch policy {
	case blixardv1.RestartPolicy_RESTART_POLICY_NEVER:
		return false
	case blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE:
		return exit != nil
	}
	return true
}

// awaitProgram returns when the program of a VM has started. The start must have await_client.
func awaitProgram(cli *cmdclient.Client, vm *blixardv1.VM) error {
	err := attachToVM(cli, vm, streams{onlyStart: true})
	if isStartFailure(err) {
		endAfterFailedStart(cli, vm)
		return err
	}
	if err != nil && !isProgramExit(err) {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "the program in " + vm.Name + " has not confirmed its start",
			Why:  failure.AsFailure(err).Error(),
			Next: "blixard logs " + vm.Name,
		}
	}
	return err
}

// endAfterFailedStart ends a VM whose program did not start. As in Docker, the restart policy does not apply.
func endAfterFailedStart(cli *cmdclient.Client, vm *blixardv1.VM) {
	if vm.GetEffectiveSpec().GetRestartPolicy() == blixardv1.RestartPolicy_RESTART_POLICY_NEVER {
		endVM(cli, vm, onlyWait)
		return
	}
	endVM(cli, vm, stopFirst)
}

// ending is how a command ends a VM.
type ending int

const (
	onlyWait ending = iota // the VM ends by itself
	stopFirst
)

// endVM is finishVM with a time limit of its own. A failure is only a warning.
func endVM(cli *cmdclient.Client, vm *blixardv1.VM, how ending) {
	// The command may have been interrupted already, so only another signal ends this wait.
	ctx, restore := signal.NotifyContext(context.WithoutCancel(cli.CommandContext()), cmdclient.EndSignals(nil)...)
	defer restore()
	ctx, cancel := context.WithTimeout(ctx, vm.GetEffectiveSpec().GetStopGrace().AsDuration()+time.Minute)
	defer cancel()

	err := finishVM(ctx, cli, vm, how)
	hasEnded := err == nil || connect.CodeOf(err) == connect.CodeNotFound
	if !hasEnded && ctx.Err() != context.Canceled {
		fmt.Fprintf(cli.Err, "blixard: %s may still run: %s\n", vm.GetName(), failure.AsFailure(err).What)
	}
}

// finishVM waits for the end of a VM. With --rm, it waits for the deletion, and deletes the unnamed volumes.
func finishVM(ctx context.Context, cli *cmdclient.Client, vm *blixardv1.VM, how ending) error {
	if how == stopFirst {
		progress := cli.NewProgress()
		defer progress.Clear()
		progress.Set("stopping %s", vm.GetName())
		if _, err := cli.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: vm.GetName(), Uid: vm.GetUid()}); err != nil {
			return err
		}
	}

	if !vm.GetSpec().GetDeleteAfterEnd() {
		_, err := cli.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: vm.GetName(), Uid: vm.GetUid(), Condition: cmdclient.VMStopped})
		return err
	}

	_, err := cli.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: vm.GetName(), Uid: vm.GetUid(), Condition: cmdclient.VMDeleted})
	if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
		return err
	}
	return deleteUnusedVolumes(ctx, cli, unnamedVolumes(vm), intoTrash)
}

// randomName returns a name such as brisk-otter.
func randomName() string {
	adjectives := strings.Fields("amber bold brave bright brisk calm clever cosy eager fair gentle glad happy jolly keen kind")
	animals := strings.Fields("badger beaver bison crane falcon finch fox hare heron ibex lynx marten moose otter owl puffin raven seal walrus wren")
	return adjectives[rand.N(len(adjectives))] + "-" + animals[rand.N(len(animals))]
}

func writeNewFile(name, content string) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return err
	}
	if _, err := f.WriteString(content); err != nil {
		_ = f.Close()
		return err
	}
	return f.Close()
}
