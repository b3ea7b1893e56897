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
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// RunCmd is 'blixard run'.
type RunCmd struct {
	Words []string `arg:"" name:"image" passthrough:"partial" help:"The image, optionally followed by a command to run in it." predictor:"image"`

	Detach   bool     `short:"d" help:"Run the VM in the background, and print its name."`
	Attach   []string `short:"a" enum:"stdin,stdout,stderr,STDIN,STDOUT,STDERR" placeholder:"STREAM" help:"Connect only stdin, stdout or stderr. Repeatable."`
	SigProxy bool     `default:"true" help:"Send signals to the program (default true)."`
	Name     string   `placeholder:"NAME" help:"Name of the VM (default: two random words)."`
	Rm       bool     `help:"Delete the VM when its program ends."`
	ProgramFlags
	GuestFlags
	Entrypoint *string           `placeholder:"PROGRAM" help:"Program that replaces the entry point and the command of the image."`
	Publish    []string          `short:"p" sep:"none" placeholder:"[[ADDRESS:]HOST:]GUEST[/udp]" help:"Port or range to publish. Repeatable."`
	Volume     []string          `short:"v" sep:"none" placeholder:"[NAME:]/PATH[:ro]" help:"Mount a volume, or a local file or directory. Repeatable."`
	Secret     []string          `sep:"none" placeholder:"NAME[,OPTIONS]" help:"${run_secret_help}" predictor:"secret"`
	Memory     specfile.Size     `short:"m" placeholder:"SIZE" help:"Memory, such as 256m or 2g (default 512m)."`
	Cpus       float64           `placeholder:"N" help:"Number of vCPUs, rounded up (default 1)."`
	Size       specfile.Size     `placeholder:"SIZE" help:"How much the VM can write outside of volumes (default 20g)."`
	Pull       string            `enum:"missing,always,never" default:"missing" placeholder:"WHEN" help:"${run_pull_help}"`
	Restart    string            `default:"no" placeholder:"POLICY" help:"${run_restart_help}"`
	Network    []string          `aliases:"net" sep:"none" placeholder:"NAME" help:"Network or none (default: default). Repeatable." predictor:"network"`
	Alias      []string          `name:"network-alias" aliases:"net-alias" placeholder:"NAME" help:"Additional name of the VM in its networks. Repeatable."`
	Label      []string          `short:"l" sep:"none" placeholder:"KEY[=VALUE]" help:"Label of the VM. Repeatable."`
	Require    map[string]string `mapsep:"none" placeholder:"KEY=VALUE" help:"Label that the host must have. Repeatable."`
	Health     string            `placeholder:"PROBE" help:"Health check: agent, tcp://[HOST]:PORT or http://[HOST]:PORT/PATH."`
	Copies     *uint32           `placeholder:"N" help:"Number of hosts that keep each writable disk and volume, 1 to 3 (default: the cluster's)."`
	OnHostLoss string            `placeholder:"WHAT" help:"${run_on_host_loss_help}"`
	StopGrace  time.Duration     `default:"10s" placeholder:"TIME" help:"Time to shut down before the VM is killed (default 10s)."`
	Hypervisor string            `placeholder:"NAME" help:"Hypervisor: qemu, cloud-hypervisor or firecracker (default: any suitable one)."`
	Template   string            `placeholder:"WHEN" help:"Start from a template of the host: auto, or off to boot the kernel (default auto)."`
	DockerFlags

	localMounts []localMount
}

func (*RunCmd) LocalNode() session.Demand { return session.Demand{Policy: session.StartAlways} }

func (*RunCmd) Help() string {
	return `Examples:

  blixard run -it debian:12
  blixard run -d --name web -p 8080:80 nginx
  blixard run --rm -v data:/data debian:12 ls /data

` + programExitCodes
}

func (*RunCmd) RunsProgram() {}

func (c *RunCmd) Run(t *output.Terminal, open session.Opener) error {
	if c.Detach && len(c.Attach) > 0 {
		return docker.Misuse{Failure: failure.Usagef("--attach can't be combined with --detach")}
	}
	if !c.Detach {
		if err := c.checkInput(t); err != nil {
			return err
		}
	}
	s, vm, err := c.prepareAndCreate(t, open, false)
	if err != nil {
		return err
	}
	warnAboutNetwork(s, vm, "")
	warnWithoutCPUWeights(s, vm)
	s.WarnWithoutFailover(vm.GetEffectiveSpec().GetCopies())
	if !c.Detach {
		return runInForeground(s, vm, c.streams())
	}
	if s.Flags.Wait {
		if err := awaitProgram(s, vm); err != nil {
			return err
		}
	}
	if s.Flags.Wait && vmview.HasCopies(vm) {
		if vm, err = s.AwaitVM("copy", vm, session.VMCopied); err != nil {
			return err
		}
	}
	return showDetached(s, vm)
}

func (c *RunCmd) streams() streams {
	lacks := func(stream string) bool {
		return len(c.Attach) > 0 && !slices.ContainsFunc(c.Attach, func(a string) bool { return strings.EqualFold(a, stream) })
	}
	return streams{input: c.Interactive, noStdout: lacks("stdout"), noStderr: lacks("stderr"), keepSignals: !c.SigProxy}
}

// CreateCmd is 'blixard create'.
type CreateCmd struct{ RunCmd }

func (*CreateCmd) Help() string { return "'blixard start' starts the VM." }

func (c *CreateCmd) Run(t *output.Terminal, open session.Opener) error {
	if c.Detach || len(c.Attach) > 0 || !c.SigProxy {
		return failure.Usagef("--detach, --attach and --sig-proxy require 'blixard run'")
	}
	s, vm, err := c.prepareAndCreate(t, open, true)
	if err != nil {
		return err
	}
	warnWithoutCPUWeights(s, vm)
	return showVM(s, vm)
}

// prepareAndCreate pulls the image and creates the VM. Unless the VM stays stopped, its boot is awaited.
// A failure leaves neither the VM nor a new volume.
func (c *RunCmd) prepareAndCreate(t *output.Terminal, open session.Opener, stopped bool) (s *session.Session, vm *blixardv1.VM, err error) {
	d, err := c.draftVM(t)
	if err != nil {
		return nil, nil, err // before open, which may start a local cluster
	}
	if s, err = open(); err != nil {
		return nil, nil, err
	}
	s.Quiet = c.Quiet
	if err := c.completeDraft(s, d); err != nil {
		return nil, nil, err
	}
	var made creation
	if err = c.createVM(s, d, stopped, &made); err == nil && c.Cidfile != "" {
		err = writeNewFile(c.Cidfile, made.vm.Name)
	}
	if vm = made.vm; err == nil && !stopped && (s.Flags.Wait || !c.Detach) {
		if vm, err = awaitBoot(s, vm); c.Detach && s.IsTimeUp(err) {
			return nil, nil, err
		}
	}
	if err != nil {
		made.undo(s)
	}
	return s, vm, err
}

// draftVM returns the VM that the flags describe.
func (c *RunCmd) draftVM(t *output.Terminal) (*draft.VM, error) {
	if err := c.translateFlags(); err != nil {
		return nil, err
	}
	image, err := c.containerImage()
	if err != nil {
		return nil, err
	}
	restart := cmp.Or(map[string]string{"no": "never", "": "never", "unless-stopped": "always"}[c.Restart], c.Restart)
	switch {
	case c.Rm && restart != "never":
		return nil, failure.Usagef("--rm can't be combined with --restart %s", c.Restart)
	case !(c.Cpus >= 0 && c.Cpus <= 256):
		return nil, failure.Usagef("--cpus %v: want 1 to 256", c.Cpus)
	}
	d := draft.New(cmp.Or(c.Name, randomName()))
	d.Spec = &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Image{Image: image}, DeleteAfterEnd: c.Rm, MemoryBytes: uint64(c.Memory), Vcpus: uint32(math.Ceil(c.Cpus)),
		CpuShares: c.CPUShares,
	}
	flags := SpecFlags{Hypervisor: c.Hypervisor, Health: c.Health, Alias: c.Alias, Require: c.Require, Template: c.Template,
		Network: c.Network, OnHostLoss: c.OnHostLoss, StopGrace: &c.StopGrace, Copies: c.Copies, Secret: c.Secret}
	if c.Rm && len(c.Volume)+len(c.VolumesFrom) == 0 && (c.Copies == nil || *c.Copies == 1) {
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
		if mount.Volume == "" {
			image.Volumes = append(image.Volumes, mount.MountPoint)
			continue
		}
		if isLocalPath(mount.Volume) {
			local, err := newLocalMount(mount.Volume, mount.MountPoint, mount.ReadOnly)
			if err != nil {
				return nil, err
			}
			c.localMounts = append(c.localMounts, local)
			continue
		}
		mount.Disk = fmt.Sprintf("mount-%d", i) // the name of a volume may be too long for a serial
		d.Spec.Volumes = append(d.Spec.Volumes, mount)
	}
	if err := c.applyDockerFlags(d); err != nil {
		return nil, err
	}
	return d, d.Validate()
}

func (c *RunCmd) containerImage() (image *blixardv1.ContainerImage, err error) {
	image = &blixardv1.ContainerImage{WorkingDir: c.Workdir, User: c.User, SizeBytes: uint64(c.Size),
		Terminal: c.TTY, KeepInput: c.Detach && c.Interactive, StopSignal: c.StopSignal}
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

// parseVolumeFlag parses [NAME:]/PATH[:OPTIONS]. An unnamed volume has an empty name.
func parseVolumeFlag(text string) (*blixardv1.VolumeMount, error) {
	name, rest, named := strings.Cut(text, ":")
	if !named {
		name, rest = "", text
	}
	target, options, _ := strings.Cut(rest, ":")
	readOnly, noCopy, err := parseMountOptions(text, options, !isLocalPath(name))
	switch {
	case err != nil:
		return nil, err
	case !strings.HasPrefix(target, "/") || named && name == "":
		return nil, failure.Usagef("--volume %s: want /PATH, NAME:/PATH or NAME:/PATH:ro", text)
	}
	return &blixardv1.VolumeMount{Volume: name, MountPoint: path.Clean(target), ReadOnly: readOnly, NoCopy: noCopy}, nil
}

// parseMountOptions parses the last part of the value of --volume.
func parseMountOptions(flag, options string, isVolume bool) (readOnly, noCopy bool, _ error) {
	for option := range strings.SplitSeq(options, ",") {
		switch option {
		case "ro":
			readOnly = true
		case "nocopy":
			if noCopy = true; !isVolume {
				return false, false, failure.Usagef("--volume %s: nocopy is only for volumes with a name", flag)
			}
		case "", "rw", "z", "Z", "cached", "delegated", "consistent", "private", "rprivate": // each mount of a VM has these properties
		default:
			return false, false, failure.Usagef("--volume %s: the option %q is not supported: want ro, rw or nocopy", flag, option)
		}
	}
	return readOnly, noCopy, nil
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

// runInForeground attaches to the program of a VM. Unless the user detaches, it returns when the
// VM has ended, so that the next command finds its name, ports and volumes free.
func runInForeground(s *session.Session, vm *blixardv1.VM, o streams) error {
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE) // 'blixard run ... | head' must stop the VM, too
	defer signal.Stop(brokenPipe)
	err := attachToVM(s, vm, o)
	notStarted := errors.As(err, new(startFailure))
	abandoned := errors.Is(err, errAbandoned) ||
		s.Flags.Timeout != nil && !vm.GetEffectiveSpec().GetBoot().GetProgram().GetTerminal() && !time.Now().Before(s.Deadline())
	switch {
	case errors.Is(err, errDetached):
		fmt.Fprintf(s.Err, "\n%s continues to run. 'blixard attach %[1]s' returns to it.\n", vm.GetName())
		return nil
	case !abandoned && !notStarted && err != nil && !errors.As(err, new(failure.ProgramExit)):
		return &failure.Failure{What: "lost the connection to the program in " + vm.GetName(), Why: failure.AsFailure(err).Error(),
			Next: fmt.Sprintf("see 'blixard logs %s'; if the VM still runs, use 'blixard attach %[1]s'", vm.GetName())}
	}
	policy := vm.GetEffectiveSpec().GetRestartPolicy()
	mayRestart := policy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER && (err != nil || policy != blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE)
	if stop := abandoned || notStarted && mayRestart; stop || !mayRestart {
		endVM(s, vm, stop)
	}
	return err
}

// awaitProgram returns when the program of a VM has started. The start must have await_client.
func awaitProgram(s *session.Session, vm *blixardv1.VM) error {
	err := attachToVM(s, vm, streams{onlyStart: true})
	switch {
	case errors.As(err, new(startFailure)): // as in Docker, the restart policy does not apply
		endVM(s, vm, vm.GetEffectiveSpec().GetRestartPolicy() != blixardv1.RestartPolicy_RESTART_POLICY_NEVER)
	case err != nil && !errors.As(err, new(failure.ProgramExit)):
		return &failure.Failure{Code: failure.ExitError, What: "the program in " + vm.Name + " has not confirmed its start",
			Why: failure.AsFailure(err).Error(), Next: "blixard logs " + vm.Name}
	}
	return err
}

// endVM is finishVM with a time limit of its own. A failure is only a warning.
func endVM(s *session.Session, vm *blixardv1.VM, stop bool) {
	ctx, restore := signal.NotifyContext(context.WithoutCancel(s.CommandContext()), session.EndSignals(nil)...)
	defer restore()
	ctx, cancel := context.WithTimeout(ctx, vm.GetEffectiveSpec().GetStopGrace().AsDuration()+time.Minute)
	defer cancel()
	if err := finishVM(ctx, s, vm, stop); err != nil && connect.CodeOf(err) != connect.CodeNotFound && ctx.Err() != context.Canceled {
		fmt.Fprintf(s.Err, "blixard: %s may still run: %s\n", vm.GetName(), failure.AsFailure(err).What)
	}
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
	}
	condition := session.VMStopped
	if vm.GetSpec().GetDeleteAfterEnd() {
		condition = session.VMDeleted
	}
	_, err := s.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: vm.GetName(), Uid: vm.GetUid(), Condition: condition})
	if gone := err == nil || connect.CodeOf(err) == connect.CodeNotFound; gone && condition == session.VMDeleted {
		return deleteUnusedVolumes(ctx, s, unnamedVolumes(vm))
	}
	return err
}

// randomName returns a name such as brisk-otter.
func randomName() string {
	adjectives := strings.Fields("amber bold brave bright brisk calm clever cosy eager fair gentle glad happy jolly keen kind")
	animals := strings.Fields("badger beaver bison crane falcon finch fox hare heron ibex lynx marten moose otter owl puffin raven seal walrus wren")
	return adjectives[rand.N(len(adjectives))] + "-" + animals[rand.N(len(animals))]
}
