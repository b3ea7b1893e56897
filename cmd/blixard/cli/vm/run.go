package vm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/specfile"
)

// RunCmd is 'blixard run'.
type RunCmd struct {
	Words []string `arg:"" name:"image" passthrough:"partial" help:"The image, optionally followed by a command to run in it." predictor:"image"`

	Detach bool   `short:"d" help:"Run the VM in the background, and print its name."`
	Name   string `placeholder:"NAME" help:"Name of the VM (default: two random words)."`
	Rm     bool   `help:"Delete the VM when its program ends."`
	ProgramFlags
	GuestFlags
	Entrypoint *string           `placeholder:"PROGRAM" help:"Program that replaces the entry point and the command of the image."`
	Publish    []string          `short:"p" sep:"none" placeholder:"[ADDRESS:]HOST:GUEST[/udp]" help:"Port or range to publish on the hosts. Repeatable."`
	Volume     []string          `short:"v" sep:"none" placeholder:"NAME:/PATH[:ro]" help:"Mount a volume, which is created if necessary. Repeatable."`
	Memory     specfile.Size     `short:"m" placeholder:"SIZE" help:"Memory, such as 256m or 2g (default 512m)."`
	Cpus       float64           `placeholder:"N" help:"Number of vCPUs, rounded up (default 1)."`
	Size       specfile.Size     `placeholder:"SIZE" help:"How much the VM can write outside of volumes (default 20g)."`
	Pull       string            `enum:"missing,always,never" default:"missing" placeholder:"WHEN" help:"${run_pull_help}"`
	Restart    string            `enum:"no,never,on-failure,always,unless-stopped" default:"no" placeholder:"POLICY" help:"${run_restart_help}"`
	Network    []string          `sep:"none" placeholder:"NAME" help:"Network to attach, or none (default: default). Repeatable." predictor:"network"`
	Alias      []string          `name:"network-alias" placeholder:"NAME" help:"Additional name of the VM in its networks. Repeatable."`
	Label      map[string]string `short:"l" mapsep:"none" placeholder:"KEY=VALUE" help:"Label of the VM. Repeatable."`
	Require    map[string]string `mapsep:"none" placeholder:"KEY=VALUE" help:"Label that the host must have. Repeatable."`
	Health     string            `placeholder:"PROBE" help:"Health check: agent, tcp://[HOST]:PORT or http://[HOST]:PORT/PATH."`
	Copies     *uint32           `placeholder:"N" help:"Number of hosts that keep each writable disk and volume, 1 to 3 (default: the cluster's)."`
	OnHostLoss string            `placeholder:"WHAT" help:"${run_on_host_loss_help}"`
	StopGrace  time.Duration     `default:"10s" placeholder:"TIME" help:"Time to shut down before the VM is killed (default 10s)."`
	Hypervisor string            `placeholder:"NAME" help:"Hypervisor: qemu, cloud-hypervisor or firecracker (default: any suitable one)."`
}

func (*RunCmd) LocalNode() local.Demand { return local.Demand{Policy: local.StartAlways} }

func (*RunCmd) Help() string {
	return `Examples:

  blixard run -it debian:12
  blixard run -d --name web -p 8080:80 nginx
  blixard run --rm -v data:/data debian:12 ls /data

` + programExitCodes
}

func (*RunCmd) RunsProgram() {}

func (c *RunCmd) Run(t *output.Terminal, open session.Opener) error {
	d, err := c.draftVM(t)
	if err != nil {
		return err // before open, which may start a local cluster
	}
	s, err := open()
	if err != nil {
		return err
	}
	policy := blixardv1.PullPolicy(blixardv1.PullPolicy_value["PULL_POLICY_"+strings.ToUpper(c.Pull)])
	if _, err := draft.PullImage(s, d.Spec.GetImage().Reference, policy); err != nil {
		return err
	}
	vm, err := c.createVM(s, d)
	if err == nil && (s.Flags.Wait || !c.Detach) {
		vm, err = c.awaitStart(s, vm)
	}
	if err != nil {
		return err
	}
	for _, note := range vmview.NetworkWarnings(vm) {
		fmt.Fprintf(s.Err, "Warning: %s.\n", note)
	}
	s.WarnWithoutFailover(vm.GetEffectiveSpec().GetCopies())
	if c.Detach && s.Flags.Wait && vmview.HasCopies(vm) {
		if vm, err = s.AwaitVM("copy", vm, session.VMCopied); err != nil {
			return err
		}
	}
	if c.Detach {
		return showDetached(s, vm)
	}
	return c.runInForeground(s, vm)
}

// draftVM returns the VM that the flags describe.
func (c *RunCmd) draftVM(t *output.Terminal) (*draft.VM, error) {
	image, err := c.containerImage()
	if err == nil && !c.Detach {
		err = c.checkInput(t)
	}
	if err != nil {
		return nil, err
	}
	restart := strings.NewReplacer("no", "never", "unless-stopped", "always").Replace(c.Restart)
	switch {
	case c.Rm && restart != "never":
		return nil, failure.Usagef("--rm can't be combined with --restart %s", c.Restart)
	case !(c.Cpus >= 0 && c.Cpus <= 256):
		return nil, failure.Usagef("--cpus %v: want 1 to 256", c.Cpus)
	}
	d := draft.New(cmp.Or(c.Name, randomName()))
	d.Spec = &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Image{Image: image}, DeleteAfterEnd: c.Rm, MemoryBytes: uint64(c.Memory), Vcpus: uint32(math.Ceil(c.Cpus)),
	}
	flags := SpecFlags{Hypervisor: c.Hypervisor, Health: c.Health, Port: c.Publish, Alias: c.Alias, Label: c.Label, Require: c.Require,
		Network: c.Network, OnHostLoss: c.OnHostLoss, StopGrace: &c.StopGrace, Copies: c.Copies}
	if c.Rm && len(c.Volume) == 0 && (c.Copies == nil || *c.Copies == 1) {
		flags.OnHostLoss = cmp.Or(c.OnHostLoss, "replace")
	}
	if err := cmp.Or(flags.applyFlags(d, "--restart", restart), c.applyGuestFlags(d.Spec)); err != nil {
		return nil, err
	}
	for i, text := range c.Volume {
		mount, err := parseVolumeFlag(text)
		if err != nil {
			return nil, err
		}
		mount.Disk = fmt.Sprintf("mount-%d", i) // the name of a volume may be too long for a serial
		d.Spec.Volumes = append(d.Spec.Volumes, mount)
	}
	return d, d.Validate()
}

func (c *RunCmd) containerImage() (image *blixardv1.ContainerImage, err error) {
	// In the background, only a terminal keeps the input of a program open.
	image = &blixardv1.ContainerImage{WorkingDir: c.Workdir, User: c.User, SizeBytes: uint64(c.Size),
		Terminal: c.TTY || c.Detach && c.Interactive}
	image.Reference, image.Args = splitCommand(c.Words)
	switch {
	case c.Entrypoint == nil:
	case *c.Entrypoint != "":
		image.Entrypoint = []string{*c.Entrypoint}
	case len(image.Args) == 0:
		return nil, failure.Usagef("an empty --entrypoint requires a command")
	default:
		image.Entrypoint, image.Args = image.Args, nil
	}
	image.Env, err = c.readEnv()
	return image, err
}

// parseVolumeFlag parses NAME:/PATH[:ro].
func parseVolumeFlag(text string) (*blixardv1.VolumeMount, error) {
	name, rest, _ := strings.Cut(text, ":")
	path, mode, _ := strings.Cut(rest, ":")
	switch {
	case !strings.HasPrefix(path, "/") || !slices.Contains([]string{"", "ro", "rw"}, mode):
		return nil, failure.Usagef("--volume %s: want NAME:/PATH or NAME:/PATH:ro", text)
	case strings.Contains(name, "/") || strings.HasPrefix(name, "."):
		return nil, &failure.Failure{What: "--volume " + text + ": local directories can't be mounted", Why: "the VM may run on another machine",
			Next: "use the name of a volume, and copy the files with 'blixard cp'"}
	}
	return &blixardv1.VolumeMount{Volume: name, MountPoint: path, ReadOnly: mode == "ro"}, nil
}

// newVolumeBytes is small, because a host reserves the whole size of a volume.
const newVolumeBytes = 4 << 30

// createVM creates a VM and its missing volumes.
func (c *RunCmd) createVM(s *session.Session, d *draft.VM) (vm *blixardv1.VM, err error) {
	for _, mount := range d.Spec.Volumes {
		if mount.ReadOnly {
			continue // a new volume has no file system
		}
		_, err := s.API.Volume.CreateVolume(s.Context(), &blixardv1.CreateVolumeRequest{
			Name: mount.Volume, Spec: &blixardv1.VolumeSpec{SizeBytes: newVolumeBytes},
		})
		if err != nil && connect.CodeOf(err) != connect.CodeAlreadyExists {
			return nil, err
		}
	}
	for try := 2; ; try++ {
		err := s.RunChange(func(id string) error {
			r, err := create(s, id, d, false)
			if err == nil {
				vm = r
			}
			return err
		})
		if connect.CodeOf(err) != connect.CodeAlreadyExists || try > 100 {
			return vm, err
		}
		if c.Name != "" {
			return nil, &failure.Failure{
				What: "a VM named " + c.Name + " exists",
				Next: "choose another --name, or delete that VM with 'blixard rm " + c.Name + "'",
			}
		}
		d.Name = fmt.Sprintf("%s-%d", randomName(), try)
	}
}

// placementTimeout is how long run waits for a suitable host, which may be starting. 'vm create' waits longer.
const placementTimeout = 10 * time.Second

// awaitStart waits for the start of a new VM, and deletes the VM if that fails. Otherwise it could
// start later unattended, and would block its name for the corrected command.
func (c *RunCmd) awaitStart(s *session.Session, vm *blixardv1.VM) (now *blixardv1.VM, err error) {
	now = vm
	for end := time.Now().Add(placementTimeout); err == nil && now.GetStatus().GetNode() == "" && time.Now().Before(end); {
		now, _, err = s.CheckCondition(vm, session.VMStarted, time.Second)
	}
	if now.GetStatus().GetNode() == "" && now.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_PENDING {
		err = &failure.Failure{What: "no host can run the VM", Why: explainRejections(s, now),
			Next: "stopped VMs also reserve memory, CPUs and ports: list them with 'blixard ps -a', and delete some with 'blixard rm NAME'"}
	} else if now, err = s.AwaitVM("start", vm, session.VMStarted); err == nil || c.Detach && s.IsTimeUp(err) {
		return now, err
	} else if now.GetStatus().GetReason() == "Exited" {
		return now, nil // the program was faster than this command
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.CommandContext()), time.Minute)
	defer cancel()
	if why := findFailure(ctx, s, vm); why != "" {
		err = &failure.Failure{What: "the VM did not start", Why: why}
	}
	if _, gone := s.API.VM.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: vm.Name, Uid: vm.Uid}); gone == nil {
		_, _ = s.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: vm.Name, Uid: vm.Uid, Condition: session.VMDeleted}) // the first error matters
	}
	return nil, err
}

// explainRejections returns why the first hosts can't run a VM.
func explainRejections(s *session.Session, vm *blixardv1.VM) string {
	var hosts []string
	if r, err := s.API.VM.ExplainVM(s.Context(), &blixardv1.ExplainVMRequest{Name: vm.Name}); err == nil {
		for _, v := range r.Verdicts[:min(len(r.Verdicts), 3)] {
			hosts = append(hosts, "the host "+v.Node+" "+strings.Join(v.Reasons, ", "))
		}
	}
	return cmp.Or(strings.Join(hosts, "; "), vm.Status.Message)
}

// findFailure returns why a VM has failed, or "". The events remain when --rm has deleted the VM.
func findFailure(ctx context.Context, s *session.Session, vm *blixardv1.VM) string {
	if r, err := s.API.Event.ListEvents(ctx, &blixardv1.ListEventsRequest{VmUid: vm.Uid, AfterRevision: vm.Revision}); err == nil {
		for _, e := range r.Events {
			if e.Type == "VMFailed" {
				return e.Message
			}
		}
	}
	return ""
}

// showDetached prints the name of a VM, and what happens when its host is lost.
func showDetached(s *session.Session, vm *blixardv1.VM) error {
	if s.Format != output.FormatTable {
		return showVM(s, vm)
	}
	name, host := vm.GetName(), strings.TrimSpace("the host "+vm.GetStatus().GetNode())
	switch spec := vm.GetEffectiveSpec(); {
	case spec.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		fmt.Fprintf(s.Err, "If %s is lost, %s starts on another host, without the files that it has written.\n", host, name)
	case vmview.HasCopies(vm):
		fmt.Fprintf(s.Err, "%s.\n", vmview.HostLossNote(vm))
	case len(spec.GetVolumes()) > 0:
		fmt.Fprintf(s.Err, "If %s is lost, %s waits for that host, which has its volumes.\n", host, name)
	default:
		fmt.Fprintf(s.Err, "If %s is lost, %s waits for that host, which has its files (see --on-host-loss).\n", host, name)
	}
	_, err := fmt.Fprintln(s.Out, name)
	return err
}

// runInForeground attaches to the program of a new VM. Unless the user detaches, it returns when the
// VM has ended, so that the next command finds its name, ports and volumes free.
func (c *RunCmd) runInForeground(s *session.Session, vm *blixardv1.VM) error {
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE) // 'blixard run ... | head' must stop the VM, too
	defer signal.Stop(brokenPipe)
	err := attachToVM(s, vm, c.Interactive)
	abandoned := errors.Is(err, errAbandoned) || s.Flags.Timeout != nil && !c.TTY && !time.Now().Before(s.Deadline())
	switch {
	case errors.Is(err, errDetached):
		fmt.Fprintf(s.Err, "\n%s continues to run. 'blixard attach %[1]s' returns to it.\n", vm.GetName())
		return nil
	case !abandoned && err != nil && !errors.As(err, new(failure.ProgramExit)):
		return &failure.Failure{What: "lost the connection to the program in " + vm.GetName(), Why: failure.AsFailure(err).Error(),
			Next: fmt.Sprintf("see 'blixard logs %s'; if the VM still runs, use 'blixard attach %[1]s'", vm.GetName())}
	}
	ctx, stop := signal.NotifyContext(context.WithoutCancel(s.CommandContext()), session.EndSignals(nil)...)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, c.StopGrace+time.Minute)
	defer cancel()
	if endErr := finishVM(ctx, s, vm, abandoned); endErr != nil && connect.CodeOf(endErr) != connect.CodeNotFound && ctx.Err() != context.Canceled {
		fmt.Fprintf(s.Err, "blixard: %s may still run: %s\n", vm.GetName(), failure.AsFailure(endErr).What)
	}
	return err
}

// finishVM waits for the end of a VM whose program has ended, or stops the VM.
func finishVM(ctx context.Context, s *session.Session, vm *blixardv1.VM, stop bool) error {
	if stop {
		p := s.NewProgress()
		defer p.Clear()
		p.Set("stopping %s", vm.GetName())
		if _, err := s.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: vm.GetName(), Uid: vm.GetUid()}); err != nil {
			return err
		}
	} else if vm.GetEffectiveSpec().GetRestartPolicy() != blixardv1.RestartPolicy_RESTART_POLICY_NEVER {
		return nil
	}
	condition := session.VMStopped
	if vm.GetSpec().GetDeleteAfterEnd() {
		condition = session.VMDeleted
	}
	_, err := s.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: vm.GetName(), Uid: vm.GetUid(), Condition: condition})
	return err
}

// randomName returns a name such as brisk-otter.
func randomName() string {
	adjectives := strings.Fields("amber bold brave bright brisk calm clever cosy eager fair gentle glad happy jolly keen kind")
	animals := strings.Fields("badger beaver bison crane falcon finch fox hare heron ibex lynx marten moose otter owl puffin raven seal walrus wren")
	return adjectives[rand.N(len(adjectives))] + "-" + animals[rand.N(len(animals))]
}
